//! Where the pages of a range are to come from (mbind(2)). Each thread's own policy (set_mempolicy(2)) the shim takes along.
//!
//! Refuses: judging them. The target's kernel leaves out the NUMA nodes that it lacks; a policy of which none is left ends there.

use super::smaps::Area;
use crate::moving::parked::hall::Hall;
use crate::moving::parked::script::{Particulars, Script};
use crate::moving::parked::syscalls::{GET_MEMPOLICY, MBIND};
use crate::moving::process::restore::Batch;
use crate::node::Node;
use dunix_guest_abi::moving::{NUMA_MASK_BITS, NUMA_MASK_WORDS, SCRIPT_DATA_BYTES};
use dunix_ids::Pid;
use dunix_wire::processes::Refusal;
use dunix_wire::processes::resident::RangePolicy;

/// Of get_mempolicy(2): the policy of the mapping at an address.
const MPOL_F_ADDR: u64 = 2;
const MPOL_DEFAULT: u64 = 0;
/// How many mappings one script asks about: each has a mode and a mask there.
const ASKED_MAX: usize = 256;
const _: () = assert!((ASKED_MAX * (1 + NUMA_MASK_WORDS) * 8) as u64 <= SCRIPT_DATA_BYTES);

/// Has a frozen process ask its kernel which of its mappings have a policy.
pub(crate) async fn ask(
    node: &Node,
    (hall, pid): (&Hall, Pid),
    areas: &[Area],
) -> Result<Vec<RangePolicy>, Refusal> {
    let mut policies = Vec::new();
    for areas in areas.chunks(ASKED_MAX) {
        let mut script = Script::new();
        let ask = |area: &Area| {
            let (mode, mask) = (script.put_words(&[0]), script.put_words(&[0; NUMA_MASK_WORDS]));
            script.may(GET_MEMPOLICY, [mode, mask, NUMA_MASK_BITS, area.start, MPOL_F_ADDR, 0]);
            (mode, mask)
        };
        let places: Vec<(u64, u64)> = areas.iter().map(ask).collect();
        let done = node.run_script(hall, pid.get(), &script, &Particulars::default()).await?;
        for (area, (mode, mask)) in areas.iter().zip(places) {
            let ([mode], nodes) = (done.words(mode), done.words::<NUMA_MASK_WORDS>(mask));
            if mode != MPOL_DEFAULT {
                let (start, end, nodes) = (area.start, area.end, nodes.to_vec());
                policies.push(RangePolicy { start, end, mode, nodes });
            }
        }
    }
    Ok(policies)
}

/// Whether what a peer says is sound enough to be tried.
pub(crate) fn is_sound(policy: &RangePolicy) -> bool {
    policy.start < policy.end && policy.nodes.len() == NUMA_MASK_WORDS
}

/// Gives the mappings of a process that arrives their policies.
pub(crate) fn set(batch: &mut Batch, policies: &[RangePolicy]) {
    for RangePolicy { start, end, mode, nodes } in policies {
        let script = batch.room(1, NUMA_MASK_WORDS * 8);
        let mask = script.put_words(nodes);
        script.may(MBIND, [*start, end - start, *mode, mask, NUMA_MASK_BITS, 0]);
    }
}
