//! What programs are shown of their processor in a fabric with a baseline.

use crate::{Running, WAITS, start_with};
use std::io::Write;
use std::process::Command;

const PROGRAM: &str = include_str!("../../../../guest/programs/asks.c");
const SHOWN: &str = "sse4_2=1 aes=1 avx2=0 adx=0\n";

/// Runs a script in a folder that has the program; returns what it prints.
fn run(lab: &Running, script: &str) -> String {
    let prepare =
        "PATH=${1%/*}:$PATH; cd $(mktemp -d); printf %s \"$0\" > asks.c; cc -o asks asks.c";
    let script = format!("{prepare}; {script}");
    let dunix = env!("CARGO_BIN_EXE_dunix");
    lab.ask(&["run", "--cwd", "/", "--", "bash", "-ec", &script, PROGRAM, dunix])
}

#[test]
fn programs_see_the_baseline_until_they_make_code() {
    if !(is_x86_feature_detected!("avx2") && is_x86_feature_detected!("aes")) {
        return dunix_skip::skip("this machine has nothing to hide");
    }
    let Some(mut lab) = start_with("baseline", WAITS, |lab| lab.arg("--baseline=x86-64-v2,aes"))
    else {
        return;
    };
    let askers = "./asks; cc -static -o static asks.c; ./static; cc -shared -fPIC -o later.so asks.c
        python3 -c 'import ctypes, os; os.system(\"dunix move %d n2 >&2\" % os.getpid()); ctypes.CDLL(\"./later.so\").show()'";
    let asked = run(&lab, askers);
    let told = run(
        &lab,
        "/lib64/ld-linux-x86-64.so.2 --help | grep -o 'x86-64-v. (supported'
        cc -march=native -dM -E - < /dev/null | grep -oE '__(AVX|AES)__'
        grep -owE 'avx|aes' /proc/cpuinfo | uniq",
    );
    let kept = run(
        &lab,
        "coproc ./asks keep; read -u $COPROC pid; dunix move $pid n3 >&2; echo >&${COPROC[1]}; head -2 <&$COPROC",
    );
    let made = run(
        &lab,
        "coproc ./asks make; read -u $COPROC pid seen; echo $seen; dunix explain $pid | grep -o 'left the baseline'",
    );
    // PR_SET_MDWE, if the kernel has it; and a file that is no program.
    let odd = run(
        &lab,
        "python3 -c 'import ctypes, os; ctypes.CDLL(None).prctl(65, 1, 0, 0, 0); os.execl(\"asks\", \"asks\")' | cut -c-8
        dunix run /etc/passwd || echo $?",
    );
    let common = lab.ask(&["nodes", "--baseline"]);
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert_eq!(asked, SHOWN.repeat(3));
    assert_eq!(told, "x86-64-v2 (supported\n__AES__\naes\n");
    assert_eq!(kept, format!("{SHOWN}kept\n"));
    assert_eq!(made, "avx2=1\nleft the baseline\n");
    assert_eq!(odd, "sse4_2=1\n126\n");
    assert!(common.starts_with("x86-64-v") && common.contains(",aes"), "{common}");
}

#[test]
fn a_machine_says_what_it_lacks_of_a_baseline() {
    let mut lab = Command::new(env!("CARGO_BIN_EXE_dunix"));
    // One maker has had the one, and another the other.
    let output = lab.args(["lab", "--baseline=x86-64-v2,xop,hle", "true"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("processors lack"), "{said}");
    assert!(said.contains("--baseline x86-64-v2"), "{said}");
}
