//! `cargo xtask ci`: everything that a change must pass.

use crate::{
    interrupt, layers, test,
    workspace::{cargo, root},
};
use anyhow::Result;

/// Runs every check; the first that fails ends it.
pub(crate) fn run() -> Result<()> {
    eprintln!("format ...");
    interrupt::run(&mut cargo(&["fmt", "--all", "--check"]))?;
    eprintln!("layers ...");
    layers::run()?;
    // Apart, for it has no tests. All else is linted as its tests are compiled.
    eprintln!("lints of the shim ...");
    interrupt::run(&mut cargo(&[
        "clippy",
        "--quiet",
        "--package=dunix-shim",
        "--",
        "-D",
        "warnings",
    ]))?;
    test::run_wrapped(false, Some(&root().join(".cargo/rustc-ci")))
}
