//! Where children go that fork(2) made: habits of their program first, then the policy.

use crate::{ChildDid, Load, Placed, Program, Wish};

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
        let placed = self.decide_now(wish, program, is_working).ok()?;
        // The last sample may not show one that is just made. One that goes is [underway](Load::departs).
        let is_new_here = !is_working && placed.node == self.shared.mesh.node();
        Some(if is_new_here { self.placed(placed.node, placed.why) } else { placed })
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
