//! CPython's own tests, and psutil's, as Debian packages them for the installed Python.

use super::{Module, OFTEN};
use crate::{
    interrupt,
    packages::{self, PYTHON, Tool},
};
use anyhow::{Context, Result};
use std::{fs, path::Path, process::Command};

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

/// Installs the tests of the machine's Python.
pub(super) fn prepare(folder: &Path) -> Result<Vec<Module>> {
    packages::ensure(&[PYTHON])?;
    let ask = "import sys; print('python%d.%d' % sys.version_info[:2])";
    let answer = interrupt::output(Command::new(PYTHON.program).args(["-c", ask]))?;
    let version = String::from_utf8(answer).context("python3")?.trim().to_owned();
    packages::ensure(&[Tool {
        program: &format!("/usr/lib/{version}/test/test_os.py"),
        package: &format!("lib{version}-testsuite"),
    }])?;
    let module = |(name, seconds)| module(folder, name, &format!("test.{name}"), seconds);
    MODULES.into_iter().map(module).collect()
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

/// Runs the cases of unittest that Python imports by a name.
fn module(folder: &Path, name: &str, imported: &str, seconds: u64) -> Result<Module> {
    let runner = folder.join("runner.py");
    fs::write(&runner, RUNNER)?;
    let (python, runner) = (PYTHON.program, runner.display());
    let script = format!("exec {python} -X faulthandler {runner} {imported} \"$RESULTS\" $CASES");
    Ok(Module { name: name.to_owned(), seconds, script, storm: OFTEN })
}
