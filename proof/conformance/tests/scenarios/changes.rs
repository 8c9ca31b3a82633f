//! What one node changes in the tree shows on all others as soon as the changing call has returned, whatever
//! their kernels have kept: listings, names, attributes and data.

use super::ahead::is_kernel_before;
use super::moved::same_here;
use super::volumes::Mounted;
use dunix_conformance::{Lab, Scenario, Scratch, Verdict, amount};
use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdin, ChildStdout, Stdio},
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("changes_show_elsewhere", changes_show_elsewhere),
    Scenario::new("changes_show_where_they_are_watched", changes_show_where_they_are_watched),
    Scenario::new("new_files_look_the_same_elsewhere", new_files_look_the_same_elsewhere),
    Scenario::new("changes_are_reported_elsewhere", changes_are_reported_elsewhere),
    Scenario::new("changes_of_the_machine_are_reported", changes_of_the_machine_are_reported),
    Scenario::new("watches_are_added_after_a_move", watches_are_added_after_a_move),
    Scenario {
        lacks,
        ..Scenario::new("fanotify_reports_other_nodes", |lab| marked(lab, "others"))
    },
    Scenario { lacks, ..Scenario::new("fanotify_names_its_reader", |lab| marked(lab, "own")) },
    Scenario { lacks, ..Scenario::new("fanotify_keeps_its_holder", |lab| marked(lab, "stays")) },
    Scenario::new("handles_do_not_leave_the_tree", |lab| marked(lab, "handles")),
    Scenario::new("what_a_mapping_has_shows_elsewhere", what_a_mapping_has_shows_elsewhere),
    Scenario::new(
        "what_an_unprotected_mapping_has_shows_elsewhere",
        what_an_unprotected_mapping_has_shows_elsewhere,
    ),
];

/// What a node does, what all look at then, and what they see.
const STEPS: [(&str, &str, &str); 11] = [
    ("mkdir d && touch d/a", "ls d", "a"),
    ("touch d/b", "ls d", "a b"),
    // The folder's date is the same before and after.
    ("touch -d @5 d", "ls d; stat -c %Y d", "a b 5"),
    ("touch d/c && touch -d @5 d", "ls d; stat -c %Y d", "a b c 5"),
    ("rm d/c && mv d/b d/e && touch -d @5 d", "ls d", "a e"),
    ("echo text > d/a", "cat d/a; stat -c %s d/a", "text 5"),
    ("ln d/a d/l && chmod 640 d/a && touch -d @7 d/l", "stat -c '%a %h %Y' d/a", "640 2 7"),
    // The maker has a new folder to itself until another looks.
    (
        "mkdir n && echo 1 > n/f && mkdir n/m && mv n/f n/m/g && ln -s m n/s",
        "ls n; cat n/s/g",
        "m s 1",
    ),
    ("echo 2 >> n/m/g && rm n/s", "ls n; cat n/m/g", "m 1 2"),
    ("mv n/m d && rmdir n", "ls; ls -a d/m", "d . .. g"),
    ("rm -r d", "ls | wc -l", "0"),
];

/// Says what inotify(7) reports.
const WATCHER: &str = include_str!("watches.py");
/// What a node does, and what is reported of it by the watches of the folder (1) and of its file `old` (2).
const WATCHED: [(&str, &str); 19] = [
    ("echo 1 > a", "1 create a, 1 modify a, 1 close_write a"),
    ("echo 2 >> a", "1 modify a, 1 close_write a"),
    ("chmod 600 a", "1 attrib a"),
    ("mv a b", "1 moved_from a, 1 moved_to b"),
    ("mkdir d", "1 create/ d"),
    ("rmdir d", "1 delete/ d"),
    ("rm b", "1 delete b"),
    ("echo 3 >> old", "1 modify old, 2 modify, 1 close_write old, 2 close_write"),
    ("echo 4 > n", "1 create n, 1 modify n, 1 close_write n"),
    ("mv n old", "1 moved_from n, 1 moved_to old, 2 attrib, 2 delete_self, 2 0x8000"),
    ("ln old l", "1 create l"),
    ("ln -s x s", "1 create s"),
    ("rm s l", "1 delete s, 1 delete l"),
    ("echo 5 >> old", "1 modify old, 1 close_write old"),
    ("echo 6 >> own", "1 modify own, 1 close_write own"),
    ("ln own second", "1 create second"),
    ("rm own", "1 delete own"),
    ("echo 7 >> second", "1 modify second, 1 close_write second"),
    ("mkdir end", "1 create/ end"),
];
/// The same of what a program of the machine does, outside of the fabric.
const OF_THE_MACHINE: [(&str, &str); 10] = [
    ("echo 1 > a", "1 create a, 1 modify a, 1 close_write a"),
    ("echo 2 >> a", "1 modify a, 1 close_write a"),
    ("chmod 664 a", "1 attrib a"),
    ("rm a", "1 delete a"),
    ("mkdir d", "1 create/ d"),
    ("rmdir d", "1 delete/ d"),
    ("echo 3 >> unseen", "1 modify unseen, 1 close_write unseen"),
    ("echo 4 >> old", "1 modify old, 2 modify, 1 close_write old, 2 close_write"),
    (
        "echo 5 > ../n; mv ../n old",
        "2 attrib, 2 delete_self, 2 0x8000, 1 delete old, 1 create old, 1 modify old, 1 close_write old",
    ),
    ("mkdir end", "1 create/ end"),
];
/// What the watcher's own node does before that.
const OWN: (&str, &str) = ("echo 0 > own", "1 create own, 1 modify own, 1 close_write own");

fn changes_show_elsewhere(lab: &Lab) -> Verdict {
    show_changes(lab, &lab.folder("changes"), false)
}

/// The kernel of a node that is to report what others did does it once more by itself, which must not show.
fn changes_show_where_they_are_watched(lab: &Lab) -> Verdict {
    show_changes(lab, &lab.folder("watched-changes"), true)
}

/// inotify(7): who watches a folder, or a file in it, hears the same of all nodes.
fn changes_are_reported_elsewhere(lab: &Lab) -> Verdict {
    let program = lab.folder("watches.py");
    let mut shells = Vec::new();
    for node in ["n1", "n2", "n3"] {
        shells.push(Shell::start(lab, node)?);
    }
    shells[0].ask(&format!("cat > {program} <<'END'\n{WATCHER}\nEND"))?;
    for (watcher, maker) in [(0, 0), (0, 1), (1, 0), (1, 2), (2, 2)] {
        let folder = lab.folder(&format!("reported-{watcher}-{maker}"));
        // Its maker has a new folder to himself until another looks.
        shells[watcher].ask(&format!("mkdir {folder}; echo 0 > {folder}/old"))?;
        let watch = format!("exec 3< <(exec python3 {program} {folder} {folder}/old < /dev/null)");
        shells[watcher].ask(&format!("{watch}; read -u 3 pid"))?;
        // One after the other: of a file that is made and at once removed only the last event may come.
        let steps = WATCHED.map(|step| (maker, step));
        for (doer, (step, events)) in [(watcher, OWN)].into_iter().chain(steps) {
            shells[doer].ask(&format!("cd {folder}; {step}"))?;
            for event in events.split(", ") {
                let heard = shells[watcher].ask("read -t 10 -u 3 event; echo $event")?;
                if heard != event {
                    let (watcher, doer) = (watcher + 1, doer + 1);
                    return Err(format!(
                        "n{watcher} of `{step}` on n{doer}: {heard}; not: {event}"
                    ));
                }
            }
        }
        shells[watcher].ask("exec 3<&-; wait")?;
    }
    shells.into_iter().try_for_each(Shell::end)
}

/// inotify(7): who edits on the machine has a program of the fabric build again, be it in the tree or in a volume.
fn changes_of_the_machine_are_reported(lab: &Lab) -> Verdict {
    let (of_tree, of_volume) = (Scratch::new()?, Scratch::new()?);
    let path = |scratch: &Scratch| scratch.path().display().to_string();
    let volume = Mounted::new(lab, "edited", &["--node", "n1", "--path", &path(&of_volume)])?;
    for (scratch, at) in [(&of_tree, &path(&of_tree)), (&of_volume, &volume.path)] {
        std::fs::write(scratch.path().join("w.py"), WATCHER).map_err(|error| error.to_string())?;
        scratch.script("mkdir w; echo 0 | tee w/old > w/unseen")?;
        let mut shell = Shell::start(lab, "n2")?;
        let watch = format!("exec 3< <(exec python3 {at}/w.py {at}/w {at}/w/old < /dev/null)");
        shell.ask(&format!("{watch}; read -u 3 pid"))?;
        for (step, events) in OF_THE_MACHINE {
            scratch.script(&format!("cd w; {step}"))?;
            for event in events.split(", ") {
                let heard = shell.ask("read -t 10 -u 3 event; echo $event")?;
                if heard != event {
                    return Err(format!("`{step}` in {at}: {heard}; not: {event}"));
                }
            }
        }
        shell.ask("exec 3<&-; wait")?;
        shell.end()?;
    }
    volume.remove()
}

/// inotify_add_watch(2): also when the process has left the node that its descriptor lives on, with paths as the process sees them.
fn watches_are_added_after_a_move(lab: &Lab) -> Verdict {
    let folder = lab.folder("watches");
    let mut shell = Shell::start(lab, "n1")?;
    shell.ask(&format!("cat > {folder}.py <<'END'\n{WATCHER}\nEND"))?;
    shell.ask(&format!("mkdir -p {folder}/a {folder}/b; cd {folder}"))?;
    let start = format!("coproc W {{ exec python3 {folder}.py a; }}");
    let pid = shell.ask(&format!("{start}\nread -u ${{W[0]}} pid; echo $pid"))?;
    let absolute = format!("{folder}/b");
    for (node, path, watch) in [("n2", "b", 2), ("n3", &absolute[..], 2), ("n1", "a", 1)] {
        let moved = lab.dunix(&["move", &pid, node])?;
        if moved.status != 0 {
            return Err(format!("dunix move {pid} {node}: {moved}"));
        }
        let hear = "read -u ${W[0]} said; echo $said";
        let script = format!("echo {path} >&${{W[1]}}; {hear}; mkdir {path}/d; {hear}");
        let heard = shell.ask(&format!("{script}; rmdir {path}/d; {hear}"))?;
        let events = format!("added {watch} create/ d {watch} delete/ d");
        if heard != events {
            return Err(format!("{path} on {node}: {heard:?}, not {events:?}"));
        }
    }
    shell.ask("pid=$W_PID; kill $pid; wait $pid; true")?;
    shell.end()
}

fn marked(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("marked.py"), case)
}

fn lacks() -> Option<&'static str> {
    if !std::path::Path::new("/proc/sys/fs/fanotify").exists() {
        return Some("this kernel has no fanotify");
    }
    is_kernel_before([6, 8]).then_some("kernels before 6.8 mark nothing on FUSE, which has no fsid")
}

fn show_changes(lab: &Lab, folder: &str, is_watched: bool) -> Verdict {
    let mut shells = Vec::new();
    for node in ["n1", "n2", "n3"] {
        shells.push(Shell::start(lab, node)?);
    }
    shells[0].ask(&format!("mkdir {folder}"))?;
    for shell in &mut shells {
        shell.ask(&format!("cd {folder}"))?;
        if is_watched {
            let write = format!("cat > {folder}.py <<'END'\n{WATCHER}\nEND");
            let watch = format!("exec 7< <(exec python3 {folder}.py . < /dev/null)");
            shell.ask(&format!("{write}\n{watch}; read -u 7 pid"))?;
        }
    }
    for round in 0..shells.len() {
        for (at, (change, look, expected)) in STEPS.iter().enumerate() {
            let maker = (round + at) % shells.len();
            shells[maker].ask(change)?;
            for (node, shell) in shells.iter_mut().enumerate() {
                let seen = shell.ask(look)?;
                if seen != *expected {
                    let (node, maker) = (node + 1, maker + 1);
                    return Err(format!("n{node} saw {seen:?} after {change:?} on n{maker}"));
                }
            }
        }
        an_open_file_stays(&mut shells, round)?;
    }
    if is_watched {
        shells[0].ask("mkdir end")?;
        for shell in &mut shells {
            shell.ask("cat <&7 | grep -c 'create/ end' && wait")?;
        }
    }
    shells.into_iter().try_for_each(Shell::end)
}

/// unlink(2): whoever has the file open reads it, also what is written after its name went.
fn an_open_file_stays(shells: &mut [Shell], reader: usize) -> Verdict {
    let remover = (reader + 1) % shells.len();
    shells[remover].ask("echo one > f")?;
    shells[reader].ask("exec 3< f 4>> f")?;
    shells[remover].ask("rm f")?;
    let read = shells[reader].ask("echo two >&4; cat <&3; exec 3<&- 4>&-; ls | wc -l")?;
    if read == "one two 0" { Ok(()) } else { Err(format!("an open file without a name: {read:?}")) }
}

/// mmap(2): what is written to a mapping is what read(2) returns on any node, and what write(2) changes beside it stays, also when
/// the mapping has moved.
fn what_a_mapping_has_shows_elsewhere(lab: &Lab) -> Verdict {
    mapping_shows_elsewhere(lab, "maps", &["n3", "n2", "n1"])
}

/// stat(2): what a node tells by itself of the files in a folder that it has made is what the tree's node tells later.
fn new_files_look_the_same_elsewhere(lab: &Lab) -> Verdict {
    const MAKE: &str = "echo a > written; cp /bin/sh copied; cp -p /bin/sh dated; ln copied linked; echo b > later; touch -d tomorrow later
echo c > longer; seq 2000 >> longer; echo d > cut; : > cut; seq 9 | dd of=sparse seek=99 conv=notrunc status=none";
    const STATUS: &str = "stat -c '%n %i %h %s %.9X %.9Y %.9Z' *";
    let folder = lab.folder("new-files");
    let look = |node, script: String| {
        lab.dunix(&["run", "--pin", "--node", node, "--", "sh", "-ec", &script])
    };
    let made = look("n2", format!("mkdir {folder}; cd {folder}; {MAKE}; {STATUS}"))?;
    let seen = look("n1", format!("cd {folder}; {STATUS}; cmp /bin/sh copied"))?;
    let is_same = made.status == 0 && seen.status == 0 && made.stdout == seen.stdout;
    if is_same { Ok(()) } else { Err(format!("made: {made}\nseen: {seen}")) }
}

/// mprotect(2): so it is with a mapping that has become writable.
fn what_an_unprotected_mapping_has_shows_elsewhere(lab: &Lab) -> Verdict {
    mapping_shows_elsewhere(lab, "unprotects", &["n3"])
}

fn mapping_shows_elsewhere(lab: &Lab, way: &str, moves: &[&str]) -> Verdict {
    const AGENT: &str = include_str!("mapped.py");
    let file = lab.folder(way);
    let mut shells = Vec::new();
    for (node, way) in [("n2", "reads"), ("n3", "writes"), ("n1", way)] {
        let mut shell = Shell::start(lab, node)?;
        if way == "reads" {
            let write = format!("cat > {file}.py <<'END'\n{AGENT}\nEND");
            shell.ask(&format!("{write}\nprintf %08192d 0 > {file}"))?;
        }
        let start = format!("coproc A {{ exec python3 {file}.py {file} {way}; }}");
        let pid = shell.ask(&format!("{start}\nread -u ${{A[0]}} pid; echo $pid"))?;
        shells.push((shell, pid));
    }
    let mapper = shells[2].1.clone();
    let mut tell = |agent: usize, words: &str, expected: &str| {
        let script = format!("echo {words} >&${{A[1]}}; read -u ${{A[0]}} said; echo $said");
        let said = shells[agent].0.ask(&script)?;
        let wrong = || Err(format!("{words:?} on agent {agent}: {said:?}, not {expected:?}"));
        if said == expected { Ok(()) } else { wrong() }
    };
    for next in moves {
        for round in 0..5 {
            let number = |text: &str| format!("{text}{round}");
            tell(2, &format!("store 2 {}", number("a")), "done")?;
            tell(1, &format!("write 6 {}", number("b")), "done")?;
            let all = format!("00a{round}00b{round}0000");
            for (agent, verb) in [(0, "read"), (1, "read"), (2, "load")] {
                tell(agent, verb, &all)?;
            }
        }
        tell(2, "spin", "done")?;
        tell(1, &format!("volley {}", amount(40, 200)), "done")?;
        tell(2, "rest", "done")?;
        tell(2, "store 0 000000000000", "done")?;
        let moved = lab.dunix(&["move", &mapper, next])?;
        if moved.status != 0 {
            return Err(format!("dunix move {mapper} {next}: {moved}"));
        }
    }
    for (mut shell, _) in shells {
        shell.ask("eval \"exec ${A[1]}>&-\"; wait")?;
        shell.end()?;
    }
    Ok(())
}

/// A shell that stays on a node.
struct Shell {
    child: Child,
    say: ChildStdin,
    hear: BufReader<ChildStdout>,
}

impl Shell {
    fn start(lab: &Lab, node: &str) -> Result<Shell, String> {
        let mut command = lab.command(&["run", "--node", node, "--", "bash"]);
        command.env("DUNIX_PLACE", "local").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(|error| error.to_string())?;
        let say = child.stdin.take().ok_or("no input")?;
        let hear = BufReader::new(child.stdout.take().ok_or("no output")?);
        Ok(Shell { child, say, hear })
    }

    /// Runs a script, which must succeed; returns the words that it prints.
    fn ask(&mut self, script: &str) -> Result<String, String> {
        let failed = |error: std::io::Error| error.to_string();
        writeln!(self.say, "{script}\necho \"status $?\"").map_err(failed)?;
        let mut words = Vec::new();
        loop {
            let mut line = String::new();
            if self.hear.read_line(&mut line).map_err(failed)? == 0 {
                return Err(format!("{script}: the shell has ended"));
            }
            match line.trim().strip_prefix("status ") {
                Some("0") => return Ok(words.join(" ")),
                Some(status) => return Err(format!("{script}: status {status}")),
                None => words.extend(line.split_whitespace().map(str::to_owned)),
            }
        }
    }

    fn end(mut self) -> Verdict {
        drop(self.say);
        let status = self.child.wait().map_err(|error| error.to_string())?;
        if status.success() { Ok(()) } else { Err(format!("a shell ended with {status}")) }
    }
}
