//! What happens to a controlling terminal from outside: its line's signals, hang-up, changed
//! attributes, and the end of its session's leader.

use crate::signal::{SIGCONT, SIGHUP};
use crate::{Effect, HUNG_UP_MAX, JobControl, TerminalId};
use alloc::vec::Vec;
use dunix_ids::Pid;

impl JobControl {
    /// Handles a signal that the line discipline of `terminal` raised: SIGINT, SIGQUIT, SIGTSTP,
    /// SIGWINCH and what `TIOCSIG` sends go to the foreground group, SIGHUP is a hang-up.
    pub fn handle_line_signal(
        &mut self,
        terminal: TerminalId,
        signal: u8,
        effects: &mut Vec<Effect>,
    ) {
        match signal {
            SIGHUP => self.hang_up(terminal, effects),
            // It only follows the SIGHUP of a hang-up.
            SIGCONT => {}
            _ => {
                if let Some(held) = self.terminals.get(&terminal) {
                    effects.push(Effect::SignalGroup { group: held.foreground, signal });
                }
            }
        }
    }

    /// As Linux: the leader hears of the hang-up at once, the foreground group when the leader
    /// has exited, so that a leader that survives keeps its jobs.
    fn hang_up(&mut self, terminal: TerminalId, effects: &mut Vec<Effect>) {
        let Some(held) = self.release(terminal, effects) else { return };
        if self.hung_up.len() >= HUNG_UP_MAX {
            self.hung_up.pop_first();
        }
        self.hung_up.insert(held.session, held.foreground);
        effects.push(Effect::SignalProcess { pid: held.session, signal: SIGHUP });
        effects.push(Effect::SignalProcess { pid: held.session, signal: SIGCONT });
        effects.push(Effect::AwaitLeader(held.session));
    }

    /// Handles that the terminal's attributes may have changed.
    pub fn handle_tostop(&mut self, terminal: TerminalId, tostop: bool, effects: &mut Vec<Effect>) {
        let Some(held) = self.terminals.get_mut(&terminal) else { return };
        if held.tostop != tostop {
            held.tostop = tostop;
            self.publish(terminal, effects);
        }
    }

    /// Handles that a session's terminal stands for another one, at which it has become a job in the background, or in the foreground again.
    /// Meanwhile none of its groups may read or change it; the line's signals go to the one that could.
    pub fn handle_background(
        &mut self,
        session: Pid,
        is_in_background: bool,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(terminal) = self.sessions.get(&session).copied()
            && let Some(held) = self.terminals.get_mut(&terminal)
        {
            held.is_in_background = is_in_background;
            self.publish(terminal, effects);
        }
    }

    /// Handles that a session's leader exited: the foreground group gets SIGHUP and the terminal
    /// is free.
    pub fn handle_leader_exit(&mut self, session: Pid, effects: &mut Vec<Effect>) {
        if let Some(terminal) = self.sessions.get(&session).copied()
            && let Some(held) = self.release(terminal, effects)
        {
            effects.push(Effect::SignalGroup { group: held.foreground, signal: SIGHUP });
        }
        if let Some(group) = self.hung_up.remove(&session) {
            effects.push(Effect::SignalGroup { group, signal: SIGHUP });
            effects.push(Effect::SignalGroup { group, signal: SIGCONT });
        }
    }

    /// Handles that the host refused to attach `terminal`: as if it had never been set.
    pub fn handle_attach_failed(&mut self, terminal: TerminalId, effects: &mut Vec<Effect>) {
        self.release(terminal, effects);
    }
}
