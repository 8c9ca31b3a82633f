//! Where children go that fork(2) made: habits of their program first, then the policy.

use crate::{ChildDid, Load, Placed, Program, Underway, Wish};
use std::time::Duration;

/// How long a child waits while peers are asked for others. Then it goes by what those were told.
const TURN_WAIT_MAX: Duration = Duration::from_millis(100);

impl Load {
    /// Decides at once where a child is to run: before its first instruction (`is_working` false), or
    /// when it has turned out to work by itself. `None`: that is left open.
    #[must_use]
    pub fn place_child(
        &self,
        wish: Wish,
        program: &Program<'_>,
        is_working: bool,
    ) -> Option<Placed> {
        let may = {
            let habits = &mut self.shared.lock().habits;
            if is_working {
                habits.may_move(program.path)
            } else {
                habits.may_start_away(program.path)
            }
        };
        if !may {
            return None;
        }
        let placed = self.decide_now(wish, program, is_working);
        Some(self.child_placed(placed, is_working))
    }

    /// Asks two peers afresh before a child leaves that [`Load::place_child`] has sent away, by its host PID. Returns where it is to run, and
    /// its way there if that is another node.
    ///
    /// For one child at a time: each probe holds a place at both peers, which would seem twice as busy as they become to a hundred siblings.
    pub async fn confirm_child(
        &self,
        host_pid: u32,
        program: &Program<'_>,
        is_working: bool,
    ) -> (Placed, Option<Underway>) {
        let own = self.shared.mesh.node();
        let turn = tokio::time::timeout(TURN_WAIT_MAX, self.shared.child_turn.lock()).await;
        let likely = self.decide_now(Wish::Best, program, is_working);
        let (placed, reserved) = match turn.is_ok() && likely.node != own {
            true => self.decide_afresh(likely.node, program, is_working).await,
            false => (likely, None),
        };
        let underway = (placed.node != own).then(|| self.departs(host_pid, placed.node, reserved));
        (self.child_placed(placed, is_working), underway)
    }

    /// The last sample may not show one that is just made. One that goes is [underway](Load::departs).
    fn child_placed(&self, placed: Placed, is_working: bool) -> Placed {
        let is_new_here = !is_working && placed.node == self.shared.mesh.node();
        if is_new_here { self.placed(placed.node, placed.why) } else { placed }
    }

    /// Whether [`Load::place_child`] may send one away that has run nothing.
    #[must_use]
    pub fn may_send_child(&self, program: &[u8]) -> bool {
        self.shared.lock().habits.starts_away(program)
    }

    /// Learns what a child of a program came to.
    pub fn child_did(&self, program: &[u8], what: ChildDid) {
        self.shared.lock().habits.note(program, what);
    }
}
