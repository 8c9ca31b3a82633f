//! Programs that move themselves from node to node between their steps, and say what they say on the host, where they stay.

use super::scripts::same_everywhere;
use dunix_conformance::{Lab, Scenario, Verdict};

pub(crate) const SCENARIOS: &[Scenario] =
    &[Scenario::new("memory_policies_move", memory_policies_move)];

/// A module for them. `move` takes the caller to another node.
const MODULE: &str = "
import os, subprocess
IS_FABRIC = os.path.exists('/dev/dunix')
def next_node():
    here = [line.split()[1] for line in open('/proc/self/status') if line.startswith('Node:')]
    return {'n1': 'n2', 'n2': 'n3', 'n3': 'n1'}[here[0]]
def move():
    if IS_FABRIC: subprocess.run(['dunix', 'move', str(os.getpid()), next_node()], stdout=subprocess.DEVNULL, check=True)
";

fn same(lab: &Lab, program: &str) -> Verdict {
    let files = format!("cat > nodes.py <<'END'{MODULE}END\ncat > p.py <<'END'\n{program}END");
    same_everywhere(lab, &format!("{files}\npython3 p.py"))
}

/// set_mempolicy(2), mbind(2): those of each thread and of each range, with their flags.
fn memory_policies_move(lab: &Lab) -> Verdict {
    same(lab, include_str!("policies.py"))
}
