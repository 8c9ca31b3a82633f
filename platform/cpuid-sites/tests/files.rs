//! What is found in files: made for it, of this machine, and spoiled.
//!
//! With `DUNIX_TEST_ALL_TEXT` all of the machine's programs and libraries are held against a disassembler, which takes minutes.

use dunix_cpuid_sites::{Unknown, find};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const LINKER: &str = "/lib64/ld-linux-x86-64.so.2";

/// What the function does that `cpuid` is in; the nop behind it marks those that are to be found.
const ASKS: &str =
    "push %rbx; mov %edi, %eax; xor %ecx, %ecx; cpuid; nopl 0x7f(%rax); pop %rbx; ret;";
const MARKED: &[u8] = b"\x0f\xa2\x0f\x1f\x40\x7f";

/// What is found in a library of this text, and what is marked there.
fn found_in(text: &str) -> (Result<Vec<u64>, Unknown>, Vec<u64>) {
    let folder = tempfile::tempdir().unwrap();
    let library = folder.path().join("library");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-nostdlib", "-xassembler", "-", "-o"]).arg(&library);
    let mut compiler = compiler.stdin(Stdio::piped()).spawn().unwrap();
    writeln!(compiler.stdin.take().unwrap(), "{text}").unwrap();
    assert!(compiler.wait().unwrap().success());
    let bytes = fs::read(&library).unwrap();
    let marked = memchr::memmem::find_iter(&bytes, MARKED).map(|at| at as u64).collect();
    (find(&File::open(library).unwrap()), marked)
}

#[test]
fn instructions_are_found_and_neither_their_parts_nor_data() {
    let (found, marked) = found_in(&format!(
        ".cfi_startproc; {ASKS} mov $0xa20f, %eax; ret; .cfi_endproc;
         .quad 0xb001e6ec9b, 0xa20f; .fill 64, 1, 0xf4;
         .fill 24, 1, 0xcc; {ASKS} mov $0xa20f, %eax; ret;
         .fill 1 << 20, 1, 0xcc; {ASKS}"
    ));
    assert_eq!((found.unwrap(), marked.len()), (marked, 3));
}

#[test]
fn one_is_found_between_two_pieces() {
    let (found, marked) = found_in(&format!(".fill (1 << 20) - 6, 1, 0xcc; {ASKS}"));
    assert_eq!((found.unwrap(), marked.len()), (marked, 1));
}

#[test]
fn what_may_be_either_is_said() {
    let (found, marked) = found_in(&format!("hlt; .fill 6, 1, 0xcc; {ASKS} hlt"));
    assert!(matches!(found, Err(Unknown::Doubtful(at)) if [at] == marked[..]), "{found:?}");
    assert!(matches!(find(&File::open("/etc/passwd").unwrap()), Err(Unknown::Format)));
}

/// Offsets in the file of what objdump(1) takes for `cpuid`, unless it has just met something invalid: it takes tables for code, too.
fn disassembled(path: &Path) -> Vec<u64> {
    let output =
        Command::new("objdump").args(["-d", "-F", "--no-show-raw-insn"]).arg(path).output();
    let text = String::from_utf8_lossy_owned(output.unwrap().stdout);
    let number = |digits: &str| u64::from_str_radix(digits.trim(), 16).ok();
    let (mut found, mut bias, mut is_code_from) = (Vec::new(), 0, 0);
    for (row, line) in text.lines().enumerate() {
        if line.contains("(bad)") {
            is_code_from = row + 64;
        } else if let Some((label, offset)) =
            line.strip_suffix("):").and_then(|it| it.split_once(" (File Offset: 0x"))
        {
            bias = number(&label[..16]).unwrap() - number(offset).unwrap();
        } else if let Some(address) = line.trim_end().strip_suffix(":\tcpuid")
            && row >= is_code_from
        {
            found.push(number(address).unwrap() - bias);
        }
    }
    found
}

#[test]
fn a_disassembler_agrees() {
    let names = [LINKER, "/lib/x86_64-linux-gnu/libc.so.6", "/lib/x86_64-linux-gnu/libgcc_s.so.1"];
    let mut paths = Vec::from(names.map(PathBuf::from));
    if std::env::var_os("DUNIX_TEST_ALL_TEXT").is_some() {
        let all = ["/lib/x86_64-linux-gnu", "/usr/bin"].map(|folder| fs::read_dir(folder).unwrap());
        let files =
            all.into_iter().flatten().flatten().filter(|it| it.file_type().unwrap().is_file());
        paths.extend(files.map(|it| it.path()));
    }
    let mut count = 0;
    for path in paths {
        match find(&File::open(&path).unwrap()) {
            Err(Unknown::Format) => {}
            found => {
                let found = found.unwrap_or_else(|why| panic!("{} {why}", path.display()));
                assert_eq!(found, disassembled(&path), "{}", path.display());
                count += found.len();
            }
        }
    }
    assert!(count > 10, "{count}");
}

#[test]
fn a_spoiled_file_is_an_error_at_worst() {
    let (bytes, file) = (fs::read(LINKER).unwrap(), tempfile::tempfile().unwrap());
    file.write_all_at(&bytes, 0).unwrap();
    // Each word of its headers, and of the table of sections at its end.
    let words = (0..1024).chain(bytes.len() / 4 * 4 - 2048..bytes.len() - 8).step_by(4);
    for at in words {
        for value in [0, 0x1001, i64::MAX, -2] {
            file.write_all_at(&value.to_le_bytes(), at as u64).unwrap();
            for site in find(&file).unwrap_or_default() {
                let mut code = [0; 2];
                file.read_exact_at(&mut code, site).unwrap();
                assert_eq!(code, MARKED[..2]);
            }
        }
        file.write_all_at(&bytes[at..at + 8], at as u64).unwrap();
    }
}
