//! `dunix volume enter`: a user mounts a server of files for a program of his own (user_namespaces(7), mount_namespaces(7)). No node takes part.

use super::{connect, failed};
use crate::{
    cli::VolumeEnterArgs,
    commands::{
        EXIT_FAILED, Failure,
        signals::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, catch},
    },
};
use dunix_files::{Backing, User, mount_alone};
use dunix_linux::clone::{Namespaces, unshare};
use rustix::{
    mount::{MountPropagationFlags, mount_change},
    process::{Pid, Signal, getegid, geteuid, kill_process},
};
use std::{ffi::OsString, io, os::unix::process::ExitStatusExt, process::ExitStatus};
use tokio::process::Command;

pub(super) fn run(args: &VolumeEnterArgs) -> Result<(), Failure> {
    let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
    let name = std::env::var("USER").unwrap_or_else(|_| uid.to_string());
    let user = (uid != 0).then_some(User { name, uid, gid });
    let connection = connect(&args.server)?;
    // While this process has one thread.
    leave_mounts(user.as_ref())
        .map_err(|error| Failure::failed(format!("no namespace for the mount: {error}")))?;
    let runtime = tokio::runtime::Runtime::new()?;
    let entered = runtime.enter();
    let backing = Backing::Server { connection, export: args.export.clone(), user };
    mount_alone(backing, &args.path, &args.server)
        .map_err(|error| failed(&args.path, &error.to_string()))?;
    drop(entered);
    let status = runtime.block_on(supervise(&args.command));
    // Who has been left behind may keep requests coming.
    runtime.shutdown_background();
    let status = status?;
    match status.code().or(status.signal().map(|signal| 128 + signal)) {
        Some(0) => Ok(()),
        code => {
            let status = code.and_then(|code| u8::try_from(code).ok()).unwrap_or(EXIT_FAILED);
            Err(Failure { message: String::new(), status })
        }
    }
}

/// Gives this process mounts of its own; a user, who stays who he is, gets the right to that in a namespace of his own.
fn leave_mounts(user: Option<&User>) -> io::Result<()> {
    if let Some(User { uid, gid, .. }) = user {
        unshare(Namespaces::USER)?;
        std::fs::write("/proc/self/setgroups", "deny")?;
        std::fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
        std::fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))?;
    }
    unshare(Namespaces::MOUNT)?;
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

/// Runs the program. The terminal's keys reach it by themselves; what else asks this process to end is passed on.
async fn supervise(command: &[OsString]) -> Result<ExitStatus, Failure> {
    let shell = [std::env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into())];
    let command = if command.is_empty() { &shell } else { command };
    let mut signals = catch(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM])?;
    let started = Command::new(&command[0]).args(&command[1..]).spawn();
    let mut program = started.map_err(|error| Failure::of_exec(&command[0], &error))?;
    loop {
        let signal = tokio::select! {
            status = program.wait() => return Ok(status?),
            Some(number) = signals.recv() => match number {
                SIGTERM => Signal::TERM,
                SIGHUP => Signal::HUP,
                _ => continue,
            },
        };
        if let Some(pid) = program.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // It may have taken rights that this process has not.
            let _ = kill_process(pid, signal);
        }
    }
}
