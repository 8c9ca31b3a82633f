//! The keeper's start: takes over what the node was given, starts the daemon, serves.
//!
//! ```text
//! given   3 admin socket   4 configuration   5 lifeline              6 lender   7 memory   8 freezer             9 CPU time   10.. doors
//! daemon  3 admin socket   4 configuration   5 socket to the keeper  6 lender   7 memory   8 timer of the lease  9 CPU time
//! ```
//! The last ones are files of the guests' control group.

use crate::node::{EXIT_CRASHED, EXIT_CUT_OFF, EXIT_YIELDS};
use dunix_admin_api::{
    DESCRIPTOR_ADMIN, DESCRIPTOR_CONFIG, DESCRIPTOR_CPU, DESCRIPTOR_GUEST_DOORS, DESCRIPTOR_LEASE,
    DESCRIPTOR_LIFELINE, DESCRIPTOR_MACHINE, DESCRIPTOR_MEMORY, DESCRIPTOR_OOM,
    GUEST_DOORS_VARIABLE,
};
use dunix_keeper::{DaemonCommand, Ending, Freezer, Keeper, start_daemon};
use dunix_linux::{
    child::Change,
    descriptors::{close_on_exec_from, inherited},
};
use std::{
    ffi::CString,
    fs::File,
    io,
    os::{
        fd::{OwnedFd, RawFd},
        unix::ffi::OsStringExt,
    },
    process::ExitCode,
};

/// More control-group hierarchies than any kernel has.
const DOORS_MAX: RawFd = 64;

/// Runs until the node ends.
pub fn run() -> ExitCode {
    match serve() {
        Ok(Ending::Asked) => ExitCode::SUCCESS,
        Ok(Ending::LifelineClosed) => {
            eprintln!("dunix: the lab's owner is gone: the node ends");
            ExitCode::FAILURE
        }
        // It has said why.
        Ok(Ending::DaemonDied(Change::Exited(status)))
            if let Ok(status @ (1 | EXIT_CUT_OFF | EXIT_YIELDS)) = u8::try_from(status) =>
        {
            ExitCode::from(status)
        }
        Ok(Ending::DaemonDied(Change::Killed { signal, .. })) => {
            eprintln!("dunix: signal {signal} killed the daemon: the node ends");
            ExitCode::from(EXIT_CRASHED)
        }
        Ok(Ending::DaemonDied(change)) => {
            eprintln!("dunix: the daemon died ({change:?}): the node ends");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("dunix: the keeper cannot start: {error}");
            ExitCode::FAILURE
        }
    }
}

fn serve() -> io::Result<Ending> {
    let given = |number: RawFd, what: &str| {
        inherited(number).ok_or_else(|| {
            io::Error::other(format!("{what} is missing; `dunix node` is started by `dunix lab`"))
        })
    };
    let admin = given(DESCRIPTOR_ADMIN, "the admin socket")?;
    let config = given(DESCRIPTOR_CONFIG, "the configuration")?;
    let lifeline = given(DESCRIPTOR_LIFELINE, "the lifeline")?;
    let machine = given(DESCRIPTOR_MACHINE, "the lender of sockets")?;
    let memory = given(DESCRIPTOR_MEMORY, "what tells of memory")?;
    let switch = given(DESCRIPTOR_LEASE, "what freezes guests")?;
    let cpu = given(DESCRIPTOR_CPU, "what tells of CPU time")?;
    let oom = given(DESCRIPTOR_OOM, "what counts kills")?;
    let doors = doors()?;
    let (freezer, lease) = Freezer::new(switch)?;
    close_on_exec_from(DESCRIPTOR_ADMIN)?;
    let (daemon, socket) = start_daemon(DaemonCommand {
        program: File::open("/proc/self/exe")?.into(),
        argv: vec![c"dunix".into(), c"node".into(), c"--daemon".into()],
        envp: environment(),
        descriptors: vec![
            (admin, DESCRIPTOR_ADMIN),
            (config, DESCRIPTOR_CONFIG),
            (machine, DESCRIPTOR_MACHINE),
            (memory, DESCRIPTOR_MEMORY),
            (lease, DESCRIPTOR_LEASE),
            (cpu, DESCRIPTOR_CPU),
            (oom, DESCRIPTOR_OOM),
        ],
    })?;
    let keeper = Keeper::new(socket, Some(lifeline), Some(daemon))?;
    Ok(keeper.with_guest_doors(doors).with_freezer(freezer).run())
}

fn doors() -> io::Result<Vec<OwnedFd>> {
    let Ok(count) = std::env::var(GUEST_DOORS_VARIABLE) else { return Ok(Vec::new()) };
    let count: RawFd = count.parse().map_err(io::Error::other)?;
    let door = |number| inherited(number).ok_or_else(|| io::Error::other("a door is missing"));
    let first = DESCRIPTOR_GUEST_DOORS;
    (first..first + count.clamp(0, DOORS_MAX)).map(door).collect()
}

/// Has the C library copy without `rep movsb` (see [`dunix_transport::room`]).
///
/// It also maps anew what takes 16 MiB, as the buffer of each reader of FUSE does, of which little is ever touched. Left alone it takes those from its heaps
/// when the first is freed, clears all of them and keeps them. Smaller things are treated as they would be then (mallopt(3)).
/// Threads keep only small blocks for themselves: each one that is kept parts what is free around it.
fn tunables() -> String {
    use dunix_linux::heap::{ARENAS_MAX, KEPT_BYTES};
    format!(
        "glibc.cpu.x86_rep_movsb_threshold=100000000:glibc.malloc.mmap_threshold=0x1000000:\
         glibc.malloc.trim_threshold={KEPT_BYTES}:glibc.malloc.arena_max={ARENAS_MAX}:\
         glibc.malloc.tcache_max=256"
    )
}

/// The daemon's environment.
fn environment() -> Vec<CString> {
    const TUNABLES: &str = "GLIBC_TUNABLES";
    let entry = |(mut name, value): (std::ffi::OsString, std::ffi::OsString)| {
        name.push("=");
        name.push(value);
        CString::new(name.into_vec()).ok()
    };
    let own = std::env::vars_os().filter(|(name, _)| name != TUNABLES);
    own.chain([(TUNABLES.into(), tunables().into())]).filter_map(entry).collect()
}
