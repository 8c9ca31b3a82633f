//! The tests of libuv, on which Node.js stands: each case is a process, and so is each server that it talks to.

use super::{Module, OFTEN, debian};
use crate::{
    interrupt,
    packages::{self, CC, MAKE, Tool},
};
use anyhow::Result;
use std::{path::Path, process::Command};

/// How long one run may take in seconds.
const SECONDS: u64 = 900;

/// Fetches and builds them.
pub(super) fn prepare(folder: &Path) -> Result<Vec<Module>> {
    packages::ensure(&[CC, MAKE, Tool { program: "cmake", package: "cmake" }])?;
    let sources = debian::sources("libuv1", folder)?;
    for step in [&["-B", "built"][..], &["--build", "built", "--target", "uv_run_tests_a", "-j2"]] {
        interrupt::output(Command::new("cmake").args(step).current_dir(&sources))?;
    }
    let script = CASES.replace("SOURCES", &sources.to_string_lossy());
    Ok(vec![Module { name: "libuv".to_owned(), seconds: SECONDS, script, storm: OFTEN }])
}

/// The program ends a case that takes more than five seconds times the multiplier, and says how it went by the Test Anything Protocol.
const CASES: &str = r#"
mkdir test && cp -r SOURCES/test/fixtures test && cp SOURCES/built/uv_run_tests_a . || exit
export UV_RUN_AS_ROOT=1 UV_TEST_TIMEOUT_MULTIPLIER=2
for name in ${CASES:-$(./uv_run_tests_a --list | cut -d' ' -f1)}; do
    printf 'began\t%s\t\n' "$name" >> "$RESULTS"
    setsid ./uv_run_tests_a "$name" > said 2>&1 &
    wait $!
    # The server of a case that has failed would keep its port from all others.
    kill -KILL -- -$! 2> /dev/null
    case $(grep -m 1 -E '^(not )?ok ' said) in
        ok*SKIP*) verdict=skipped ;;
        ok*) verdict=ok ;;
        *) verdict=failed && cat said ;;
    esac
    printf '%s\t%s\t%s\n' $verdict "$name" "$(grep -m 2 -E 'Assertion|Fatal|timeout|exit code' said | tr '\n\t' '  ')" >> "$RESULTS"
done
"#;
