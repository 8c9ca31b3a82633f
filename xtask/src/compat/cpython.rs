//! CPython's own tests, and psutil's, as Debian packages them for the installed Python.

use super::{Module, OFTEN};
use crate::{
    interrupt,
    packages::{self, PYTHON, Tool},
};
use anyhow::{Context, Result};
use std::{collections::BTreeSet, fs, path::Path, process::Command};

const RUNNER: &str = include_str!("runner.py");
/// Modules about the system rather than the language, and how long one run may take in seconds.
const MODULES: [(&str, u64); 85] = [
    ("test_wait3", 60),
    ("test_wait4", 60),
    ("test_fork1", 60),
    ("test_time", 60),
    ("test_resource", 60),
    ("test_fcntl", 60),
    ("test_mmap", 60),
    ("test_pty", 60),
    ("test_tempfile", 60),
    ("test_select", 60),
    ("test_selectors", 120),
    ("test_poll", 60),
    ("test_epoll", 60),
    ("test_posix", 60),
    ("test_posixpath", 60),
    ("test_os", 120),
    ("test_signal", 180),
    ("test_threadsignals", 120),
    ("test_eintr", 120),
    ("test_io", 240),
    ("test_fileio", 60),
    ("test_file", 60),
    ("test_file_eintr", 60),
    ("test_largefile", 120),
    ("test_openpty", 60),
    ("test_faulthandler", 120),
    ("test_subprocess", 240),
    ("test_popen", 60),
    ("test_pipes", 60),
    ("test_thread", 60),
    ("test_threading", 240),
    ("test_threading_local", 60),
    ("test_queue", 60),
    ("test_gc", 60),
    ("test_sys", 120),
    ("test_site", 120),
    ("test_cmd_line", 240),
    ("test_atexit", 60),
    ("test_venv", 240),
    ("test_glob", 60),
    ("test_pathlib", 120),
    ("test_shutil", 120),
    ("test_stat", 60),
    ("test_mailbox", 120),
    ("test_logging", 240),
    ("test_syslog", 60),
    ("test_socket", 600),
    ("test_timeout", 60),
    ("test_socketserver", 120),
    ("test_ssl", 300),
    ("test_httpservers", 120),
    ("test_ftplib", 120),
    ("test_poplib", 120),
    ("test_smtplib", 120),
    ("test_asyncio", 1200),
    ("test_concurrent_futures", 600),
    ("test_multiprocessing_fork", 480),
    ("test_multiprocessing_spawn", 600),
    ("test_multiprocessing_forkserver", 600),
    ("test_multiprocessing_main_handling", 240),
    ("test_readline", 240),
    ("test_ctypes", 240),
    ("test_dbm", 240),
    ("test_tarfile", 240),
    ("test_zipfile", 240),
    ("test_compileall", 240),
    ("test_filecmp", 240),
    ("test_fileinput", 240),
    ("test_pwd", 240),
    ("test_grp", 240),
    ("test_getpass", 240),
    ("test_uuid", 240),
    ("test_platform", 240),
    ("test_repl", 240),
    ("test_cmd_line_script", 240),
    ("test_runpy", 240),
    ("test_asyncore", 240),
    ("test_imaplib", 240),
    ("test_telnetlib", 240),
    ("test_wsgiref", 240),
    ("test_xmlrpc", 240),
    ("test_urllib2_localnet", 240),
    ("test_httplib", 240),
    ("test_cgi", 240),
    ("test_sched", 240),
];

/// The other modules are dealt to so many parts, each of which may take so many seconds.
const PARTS: usize = 6;
const PART_SECONDS: u64 = 1800;
/// Runs modules one after another, each in a process and a folder of its own.
const IN_TURN: &str = r#"
status=0
for module in MODULES; do
    (mkdir $module && cd $module && RESOURCES=subprocess exec timeout --signal ABRT 600 RUN) || status=1
done
exit $status
"#;

/// Installs the tests of the machine's Python.
pub(super) fn prepare(folder: &Path) -> Result<Vec<Module>> {
    packages::ensure(&[PYTHON])?;
    let ask = "import sys; print('python%d.%d' % sys.version_info[:2])";
    let answer = interrupt::output(Command::new(PYTHON.program).args(["-c", ask]))?;
    let version = String::from_utf8(answer).context("python3")?.trim().to_owned();
    let tests = format!("/usr/lib/{version}/test");
    packages::ensure(&[Tool {
        program: &format!("{tests}/test_os.py"),
        package: &format!("lib{version}-testsuite"),
    }])?;
    let module = |(name, seconds)| module(folder, name, &format!("test.{name}"), seconds);
    let mut modules = MODULES.into_iter().map(module).collect::<Result<Vec<_>>>()?;
    modules.extend(rest(folder, Path::new(&tests))?);
    Ok(modules)
}

/// All that are not among [`MODULES`], without their cases that only compute for long.
fn rest(folder: &Path, tests: &Path) -> Result<Vec<Module>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(tests)? {
        let path = entry?.path();
        let is_module =
            path.extension() == Some("py".as_ref()) || path.join("__init__.py").exists();
        names.extend(path.file_stem().filter(|_| is_module).map(|it| it.display().to_string()));
    }
    names.retain(|name| name.starts_with("test_") && MODULES.iter().all(|(it, _)| it != name));
    let run = IN_TURN.replace("RUN", &command(folder, "test.$module")?);
    let part = |part| {
        let names: Vec<&str> = names.iter().skip(part).step_by(PARTS).map(String::as_str).collect();
        let (name, script) =
            (format!("test_rest_{}", part + 1), run.replace("MODULES", &names.join(" ")));
        Module { name, seconds: PART_SECONDS, script, storm: OFTEN }
    };
    Ok((0..PARTS).map(part).collect())
}

/// Installs psutil, whose tests hold what `/proc` tells against what they have just done.
pub(super) fn prepare_psutil(folder: &Path) -> Result<Vec<Module>> {
    const PARTS: [&str; 7] =
        ["process", "connections", "posix", "system", "linux", "contracts", "unicode"];
    const SECONDS: u64 = 180;
    packages::ensure(&[
        PYTHON,
        Tool {
            program: "/usr/lib/python3/dist-packages/psutil/tests/test_process.py",
            package: "python3-psutil",
        },
    ])?;
    let module = |part| {
        module(folder, &format!("psutil-{part}"), &format!("psutil.tests.test_{part}"), SECONDS)
    };
    PARTS.into_iter().map(module).collect()
}

fn module(folder: &Path, name: &str, imported: &str, seconds: u64) -> Result<Module> {
    let script = format!("exec {}", command(folder, imported)?);
    Ok(Module { name: name.to_owned(), seconds, script, storm: OFTEN })
}

/// Runs the cases of unittest that Python imports by a name.
fn command(folder: &Path, imported: &str) -> Result<String> {
    let runner = folder.join("runner.py");
    fs::write(&runner, RUNNER)?;
    let (python, runner) = (PYTHON.program, runner.display());
    Ok(format!("{python} -X faulthandler {runner} {imported} \"$RESULTS\" $CASES"))
}
