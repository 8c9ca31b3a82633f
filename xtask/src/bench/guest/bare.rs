//! The bare runtime: the least that the design costs, whoever writes it (`bare/runtime.c`).

use crate::{interrupt, source::Scratch, workspace};
use anyhow::{Context, Result};
use std::process::Command;

/// A static program at the shim's address.
const LOADER_OPTIONS: [&str; 5] = [
    "-fPIE",
    "-fno-stack-protector",
    "-static",
    "-nostdlib",
    "-Wl,-Ttext-segment=0x567f00000000,-z,noseparate-code,-z,norelro",
];

/// Compiles `runtime` and `loader` into the bench's folder; returns the former.
pub(super) fn compile(scratch: &Scratch) -> Result<String> {
    let sources = workspace::root().join("xtask/src/bench/guest/bare");
    for (name, options) in [("runtime", &["-pthread"][..]), ("loader", &LOADER_OPTIONS)] {
        let mut compiler = Command::new("cc");
        compiler.arg("-O2").args(options).arg("-o").arg(scratch.path().join(name));
        interrupt::output(compiler.arg(sources.join(name).with_extension("c"))).context("cc")?;
    }
    Ok(scratch.path().join("runtime").to_string_lossy().into_owned())
}
