//! What the caller's process hands on to the program: arguments, environment, directory, umask, nice value, limits.

use super::{streams, terminal};
use crate::cli::{PlaceArgs, RunArgs};
use dunix_admin_api::{Placement, RunRequest, User};
use rustix::process::{Resource, getrlimit};
use serde_bytes::ByteBuf;
use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

/// Umask if the kernel does not tell it.
const UMASK_DEFAULT: u32 = 0o022;

/// `S_IXOTH`.
const SEARCHED_BY_ALL: u32 = 0o001;

/// The limits of POSIX (getrlimit()), which are about one process. Linux's others count a user's things on a machine, or grant rights there.
const LIMITS: [Resource; 7] = [
    Resource::As,
    Resource::Core,
    Resource::Cpu,
    Resource::Data,
    Resource::Fsize,
    Resource::Nofile,
    Resource::Stack,
];

/// Builds the request; an error is the user's.
pub(super) fn build(args: &RunArgs, with_terminal: bool) -> Result<RunRequest, String> {
    let bytes = |text: &OsString| ByteBuf::from(text.as_bytes());
    let soft_limit = |resource| (resource as u32, getrlimit(resource).current.unwrap_or(u64::MAX));
    Ok(RunRequest {
        argv: args.command.iter().map(bytes).collect(),
        env: environment(args, std::env::vars_os().collect())?,
        cwd: ByteBuf::from(directory(args)?.as_os_str().as_bytes()),
        user: User::default(),
        umask: umask(&dunix_linux::read_text("/proc/self/status").unwrap_or_default()),
        nice: rustix::process::getpriority_process(None)
            .map_or(0, |nice| i8::try_from(nice).unwrap_or(0)),
        soft_limits: LIMITS.map(soft_limit).into(),
        placement: placement(&args.place),
        is_pinned: args.place.pin,
        is_wrapper: args.is_wrapper,
        is_job: with_terminal && terminal::is_job(),
        terminal: with_terminal.then(terminal::request),
        has_one_output: streams::has_one_output(with_terminal),
        further: BTreeMap::new(),
    })
}

/// Where a program runs if the fabric lacks the caller's directory, as with Slurm's srun(1). Not `/`, where `rm -r *` would reach all volumes.
pub(super) const ELSEWHERE: &str = "/tmp";

/// The same request [`ELSEWHERE`].
pub(super) fn elsewhere(mut request: RunRequest) -> RunRequest {
    request.cwd = ByteBuf::from(ELSEWHERE);
    request.env.retain(|entry| !entry.starts_with(b"PWD=") && !entry.starts_with(b"OLDPWD="));
    request
}

/// The directory above this one which hides it from other users of this machine, and so from the fabric's tree.
pub(super) fn closed_part(directory: &Path) -> Option<&Path> {
    let is_closed = |part: &&Path| part.metadata().is_ok_and(|it| it.mode() & SEARCHED_BY_ALL == 0);
    directory.ancestors().skip(1).filter(is_closed).last()
}

fn placement(args: &PlaceArgs) -> Placement {
    match &args.node {
        Some(node) => Placement::Node(node.clone()),
        None if args.near.is_some() => args.near.map_or(Placement::Policy, Placement::Near),
        None if args.spread => Placement::Spread,
        None if args.local => Placement::Local,
        None => Placement::Policy,
    }
}

fn directory(args: &RunArgs) -> Result<PathBuf, String> {
    // A removed directory has the name that the kernel shows, which is as absent in the fabric.
    let here = std::env::current_dir().or_else(|_| std::fs::read_link("/proc/self/cwd"));
    let here = here.map_err(|error| format!("the working directory: {error}"))?;
    match &args.cwd {
        Some(cwd) if cwd.as_os_str().is_empty() => Err("--cwd is empty".to_owned()),
        Some(cwd) => Ok(here.join(cwd)),
        None => Ok(here),
    }
}

fn environment(
    args: &RunArgs,
    caller: BTreeMap<OsString, OsString>,
) -> Result<Vec<ByteBuf>, String> {
    let mut variables = if args.clear_env { BTreeMap::new() } else { caller.clone() };
    if args.cwd.is_some() {
        variables.remove(OsStr::new("PWD"));
        variables.remove(OsStr::new("OLDPWD"));
    }
    for entry in &args.env {
        let text = entry.as_bytes();
        let split = text.iter().position(|byte| *byte == b'=');
        let name = OsStr::from_bytes(&text[..split.unwrap_or(text.len())]);
        if name.is_empty() {
            return Err(format!("--env {}: a variable needs a name", entry.display()));
        }
        let value = match split {
            Some(at) => Some(OsStr::from_bytes(&text[at + 1..]).to_owned()),
            None => caller.get(name).cloned(),
        };
        if let Some(value) = value {
            variables.insert(name.to_owned(), value);
        }
    }
    let entry = |(name, value): (OsString, OsString)| {
        ByteBuf::from([name.as_bytes(), b"=", value.as_bytes()].concat())
    };
    Ok(variables.into_iter().map(entry).collect())
}

/// Takes the umask from `/proc/self/status` (proc(5)): asking the kernel for it would change it.
fn umask(status: &str) -> u32 {
    let line = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    line.and_then(|mask| u32::from_str_radix(mask.trim(), 8).ok()).unwrap_or(UMASK_DEFAULT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser;

    fn args(arguments: &[&str]) -> RunArgs {
        let cli = Cli::try_parse_from([&["dunix", "run"], arguments, &["--", "x"]].concat());
        let Command::Run(args) = cli.unwrap().command else { panic!("not run") };
        args
    }

    fn variables(arguments: &[&str]) -> Vec<String> {
        let caller = [("A", "1"), ("B", "2"), ("PWD", "/x")];
        let caller = caller.map(|(name, value)| (name.into(), value.into())).into();
        let env = environment(&args(arguments), caller).unwrap();
        env.into_iter().map(|entry| String::from_utf8(entry.into_vec()).unwrap()).collect()
    }

    #[test]
    fn environment_is_the_callers_unless_told_otherwise() {
        assert_eq!(variables(&[]), ["A=1", "B=2", "PWD=/x"]);
        assert_eq!(variables(&["-e", "A=x=y", "-C", "/"]), ["A=x=y", "B=2"]);
        assert_eq!(variables(&["--clear-env", "-e", "B", "-e", "C", "-e", "D="]), ["B=2", "D="]);
        assert!(environment(&args(&["-e", "=x"]), BTreeMap::new()).is_err());
    }

    #[test]
    fn the_first_closed_directory_hides_all_below() {
        let scratch = tempfile::tempdir_in("/tmp").unwrap();
        let cwd = scratch.path().join("closed/too/work");
        std::fs::create_dir_all(&cwd).unwrap();
        let set_mode = |part, mode| {
            let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
            std::fs::set_permissions(scratch.path().join(part), mode).unwrap();
        };
        for part in ["", "closed", "closed/too"] {
            set_mode(part, 0o755);
        }
        assert_eq!(closed_part(&cwd), None);
        set_mode("closed", 0o750);
        set_mode("closed/too", 0o700);
        assert_eq!(closed_part(&cwd), Some(&*scratch.path().join("closed")));
    }

    #[test]
    fn umask_is_octal() {
        assert_eq!(umask("Name:\tx\nUmask:\t0027\n"), 0o027);
        assert_eq!(umask(""), UMASK_DEFAULT);
    }
}
