//! `cargo xtask test --vm`: four fabrics, one after the other, each of two machines with kernels of their own.
//!
//! ```text
//! image    kernel (Debian's cloud kernel), initramfs, disk with Debian: kept in target/vm
//! machine  one QEMU process, its console
//! ```
//! Each machine boots from a copy of one disk, which is thrown away; a virtual cable joins them.
//! What they do is in `xtask/vm/`: `init` (drivers, disk), `start` (`dunix node`), `checks*`
//! (on the first machine). The verdict is what the first machine's console says.

mod image;
mod initramfs;
mod machine;

use crate::{
    interrupt,
    packages::{self, CC, DEBOOTSTRAP, MAKE, MKE2FS, QEMU},
    source, workspace,
};
use anyhow::{Result, bail};
use image::{Image, LINUX_6_1, LINUX_6_12};
use initramfs::Initramfs;
use machine::Machine;
use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

/// Machines, and what is tried with them.
struct Trial {
    /// As QEMU names them.
    processors: [&'static str; 2],
    kernels: [&'static str; 2],
    /// The second machine is switched on again with each of these. If there are any it has n1, which is durable.
    later_kernels: &'static [&'static str],
    /// Of `dunix init`.
    options: &'static [&'static str],
    checks: &'static [u8],
    /// So many must have been reported; fewer mean that the script did not get to its end.
    checks_min: usize,
}

const TRIALS: [Trial; 4] = [
    Trial {
        processors: ["max", "max"],
        kernels: [LINUX_6_1; 2],
        later_kernels: &[],
        options: &[],
        checks: include_bytes!("../../vm/checks"),
        checks_min: 12,
    },
    Trial {
        processors: ["max", "Haswell-noTSX"],
        kernels: [LINUX_6_1; 2],
        later_kernels: &[],
        options: &["--baseline=x86-64-v3,aes"],
        checks: include_bytes!("../../vm/checks-unlike"),
        checks_min: 10,
    },
    Trial {
        processors: ["max", "max"],
        kernels: [LINUX_6_1, LINUX_6_12],
        later_kernels: &[],
        options: &[],
        checks: include_bytes!("../../vm/checks-kernels"),
        checks_min: 9,
    },
    Trial {
        processors: ["max", "max"],
        kernels: [LINUX_6_1; 2],
        later_kernels: &[LINUX_6_12; 2],
        options: &[],
        checks: include_bytes!("../../vm/checks-restarts"),
        checks_min: 12,
    },
];

/// How long everything may take once the machines are on: emulation is slow.
const DONE_WITHIN: Duration = Duration::from_mins(20);
/// How often the console is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Boots the machines and reports what the checks say.
pub(crate) fn run() -> Result<()> {
    packages::ensure(&[MAKE, CC, QEMU, DEBOOTSTRAP, MKE2FS])?;
    let binaries = workspace::build(&["dunix"])?;
    TRIALS.iter().try_for_each(|trial| try_out(trial, &binaries))
}

fn try_out(trial: &Trial, binaries: &Path) -> Result<()> {
    let scratch = source::Scratch::new("vm")?;
    let folder = scratch.path();
    let mut init = std::process::Command::new(binaries.join("dunix"));
    init.args(["init", "vm", "--nodes", "2", "--dir"]).arg(folder.join("keys")).args(trial.options);
    interrupt::output(&mut init)?;
    source::unpack_small(&folder.join("source"))?;
    let start = |number: usize, linux| {
        let image = Image::prepare(&workspace::root().join("target/vm"), linux)?;
        let initramfs = folder.join(format!("initramfs{number}"));
        fs::write(&initramfs, payload(trial, number, &image, binaries, folder)?)?;
        let processor = trial.processors[number - 1];
        eprintln!(
            "starting machine {number} (software emulation of the processor {processor}) ..."
        );
        Machine::start(&image, &initramfs, &folder.join("cable"), (number, processor), folder)
    };
    // The first one holds the cable's socket.
    let machines = [start(1, trial.kernels[0])?, start(2, trial.kernels[1])?];
    let report = follow(machines, trial.later_kernels.iter().map(|linux| start(2, linux)))?;
    judge(&report, trial.checks_min)
}

/// The initramfs of a machine: what boots, and below /payload what it is to run.
fn payload(
    trial: &Trial,
    number: usize,
    image: &Image,
    binaries: &Path,
    folder: &Path,
) -> Result<Vec<u8>> {
    let mut archive = Initramfs::default();
    archive.add_program("init", include_bytes!("../../vm/init"));
    archive.add_program("bin/busybox", &fs::read(&image.busybox)?);
    archive.add_folder("modules");
    let mut order = String::new();
    for module in &image.modules {
        let name = module.file_name().unwrap_or_default().to_string_lossy();
        archive.add_file(&format!("modules/{name}"), &fs::read(module)?);
        order += &format!("{name}\n");
    }
    archive.add_file("modules/order", order.as_bytes());
    archive.add_folder("payload");
    archive.add_program("payload/start", include_bytes!("../../vm/start"));
    archive.add_program("payload/checks", trial.checks);
    let role = match (trial.later_kernels, number) {
        ([], _) => format!("/payload/n{number}.json"),
        (_, 1) => "/payload/n2.json".to_owned(),
        _ => "/payload/n1.json --durable".to_owned(),
    };
    archive.add_file("payload/role", role.as_bytes());
    archive.add_file("payload/common", include_bytes!("../../vm/common"));
    archive.add_file("payload/asks.c", include_bytes!("../../../guest/programs/asks.c"));
    archive.add_file(
        "payload/reads_clocks.c",
        include_bytes!("../../../guest/programs/reads_clocks.c"),
    );
    archive.add_file("payload/compute.py", include_bytes!("../../demo/compute.py"));
    archive.add_program("payload/dunix", &fs::read(binaries.join("dunix"))?);
    archive.add_tree("payload", &folder.join("keys"))?;
    archive.add_folder("payload/source");
    archive.add_tree("payload/source", &folder.join("source"))?;
    Ok(archive.finish())
}

/// Shows what the first machine reports, until it is done. `later`: the second one, each time that it is switched on again.
fn follow(
    mut machines: [Machine; 2],
    mut later: impl Iterator<Item = Result<Machine>>,
) -> Result<Vec<String>> {
    let deadline = Instant::now() + DONE_WITHIN;
    let mut report = Vec::new();
    loop {
        interrupt::sleep(LOOK_EVERY)?;
        let lines = machines[0].report()?;
        for line in lines.iter().skip(report.len()) {
            println!("{line}");
        }
        report = lines;
        if report.last().is_some_and(|line| line == "done") {
            return Ok(report);
        }
        if machines[1].has_ended()?
            && let Some(again) = later.next()
        {
            machines[1] = again?;
        }
        let ended = machines.iter_mut().map(Machine::has_ended).collect::<Result<Vec<_>>>()?;
        if let Some(at) = ended.iter().position(|ended| *ended) {
            bail!("machine {} ended: {}", at + 1, machines[at].console_tail());
        }
        if Instant::now() >= deadline {
            bail!("not done after {DONE_WITHIN:?}: {}", machines[0].console_tail());
        }
    }
}

fn judge(report: &[String], checks_min: usize) -> Result<()> {
    let count = |word: &str| report.iter().filter(|line| line.starts_with(word)).count();
    let (passed, failed) = (count("ok "), count("FAIL "));
    println!("{passed} passed, {failed} failed");
    if failed > 0 || passed < checks_min {
        bail!("the fabric of virtual machines does not do what it should");
    }
    Ok(())
}
