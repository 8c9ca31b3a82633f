//! Threads that sleep until a word of memory changes (futex(2)).

use std::ops::Range;

/// futex(2) and futex_waitv(2).
const FUTEX: u64 = 202;
const FUTEX_WAITV: u64 = 449;
/// restart_syscall(2): a wait with a limit goes on by it after a stop, its arguments still in their registers.
const RESTART_SYSCALL: u64 = 219;

/// The threads of a host process that may sleep on a word in a range: also those that run, which may be about to.
pub(super) fn sleepers(host_pid: u32, range: &Range<u64>) -> Vec<u32> {
    let tasks = std::fs::read_dir(format!("/proc/{host_pid}/task")).into_iter().flatten().flatten();
    let tids = tasks.filter_map(|task| task.file_name().to_str()?.parse::<u32>().ok());
    let may_sleep = |tid: &u32| {
        let call = std::fs::read_to_string(format!("/proc/{host_pid}/task/{tid}/syscall"));
        call.is_ok_and(|call| is_about(&call, range))
    };
    tids.filter(may_sleep).collect()
}

/// Has threads look at their words again, as if they had just begun to wait.
pub(super) fn interrupt(host_pid: u32, tids: &[u32]) {
    for tid in tids {
        // One that has ended sleeps no more.
        let _ = crate::host::poke(host_pid, *tid);
    }
}

/// Whether a line of `/proc/PID/task/TID/syscall` is that of a thread that may sleep there.
fn is_about(call: &str, range: &Range<u64>) -> bool {
    let mut words = call.split_whitespace();
    match words.next().map(|number| number.parse::<u64>()) {
        Some(Ok(FUTEX | RESTART_SYSCALL)) => {
            let address = words.next().and_then(|word| word.strip_prefix("0x"));
            let address = address.and_then(|word| u64::from_str_radix(word, 16).ok());
            address.is_some_and(|address| range.contains(&address))
        }
        Some(Ok(FUTEX_WAITV)) => true,
        // "running"; a thread that is blocked without a call (-1) waits for a page.
        Some(Err(_)) => !call.starts_with('-'),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_sleeps_on_a_word_of_the_page_or_runs_is_meant() {
        let page = 0x7000..0x8000;
        assert!(is_about("202 0x7010 0x189 0x0 0x0 0x0 0xffffffff 0x7ffc 0x7f01\n", &page));
        assert!(!is_about("202 0x8000 0x189 0x0 0x0 0x0 0xffffffff 0x7ffc 0x7f01\n", &page));
        assert!(!is_about("0 0x7010 0x189 0x0 0x0 0x0 0xffffffff 0x7ffc 0x7f01\n", &page));
        assert!(is_about("219 0x7010 0x189 0x0 0x7ff0 0x0 0xffffffff 0x7ffc 0x7f01\n", &page));
        assert!(is_about("running\n", &page));
        assert!(!is_about("-1 0x7ffc 0x7f01\n", &page));
    }
}
