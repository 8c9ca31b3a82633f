//! Volumes on file systems without idmapped mounts, as most are that several machines share.

use super::volumes::{LONG, Mounted, done, everywhere, expect, use_as_the_tree, use_git};
use dunix_conformance::{Lab, Scenario, Scratch, Verdict, run_within};
use dunix_scenarios::{Twice, volume_bytes_received};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::{
    os::fd::OwnedFd,
    process::{Command, Stdio},
    time::Duration,
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("stewards_serve_what_has_no_idmap", stewards_serve_what_has_no_idmap),
    Scenario::new("a_volume_fails_without_its_steward", a_volume_fails_without_its_steward),
    Scenario::long("cephfs_is_a_shared_volume", cephfs_is_a_shared_volume),
];

const LIMIT: Duration = Duration::from_secs(60);

/// What nodes are to share.
struct Engine {
    twice: Twice,
    _folder: Scratch,
}

impl Engine {
    fn start(script: &str) -> Result<Engine, String> {
        let folder = Scratch::new()?;
        let twice = Twice::start(script, folder.path()).map_err(|error| error.to_string())?;
        Ok(Engine { twice, _folder: folder })
    }

    /// What a command prints that the machine's root runs where the mounts are.
    fn run(&self, command: &Command) -> Result<String, String> {
        let mut entered = Command::new("nsenter");
        entered.args(["--mount", "--wd", "--target", &self.twice.holder()]);
        entered.arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
        let outcome = run_within(&mut entered, LIMIT)?;
        if outcome.status == 0 {
            Ok(outcome.stdout)
        } else {
            Err(format!("{command:?}: {outcome}"))
        }
    }

    fn script(&self, script: &str) -> Result<String, String> {
        self.run(Command::new("sh").args(["-euc", script]))
    }

    /// Makes it a volume that n2 serves by one mount, and n3 can by the other.
    fn share<'a>(&self, lab: &'a Lab, name: &'static str) -> Result<Mounted<'a>, String> {
        for (node, path) in [("n2", "one"), ("n3", "other")] {
            let create = ["volume", "create", name, "--shared", "--node", node, "--path", path];
            self.run(&lab.command(&create))?;
        }
        Mounted::of(lab, name)
    }

    /// Those that were started for it, as pidfds.
    fn stewards(&self) -> Result<Vec<OwnedFd>, String> {
        let holder = self.twice.holder();
        let listed = self.run(Command::new("pgrep").args([
            "--ns",
            &holder,
            "--nslist",
            "mnt",
            "--full",
            "^dunix __lab-steward",
        ]))?;
        let pids = listed.lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
        let found = pids.map(|pid| pidfd_open(pid, PidfdFlags::empty()));
        found.collect::<Result<_, _>>().map_err(|error| error.to_string())
    }
}

fn wait_for_end(process: &OwnedFd) -> Verdict {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let limit = Timespec::try_from(LIMIT).map_err(|error| error.to_string())?;
    match poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&limit)) {
        Ok(1) => Ok(()),
        other => Err(format!("a steward goes on: {other:?}")),
    }
}

fn stewards_serve_what_has_no_idmap(lab: &Lab) -> Verdict {
    let some = |name: &str| name.starts_with("shared_offset") || name == "unlinked_files_live_on";
    use_shared(lab, &Engine::start(Twice::RAMFS)?, some)
}

fn cephfs_is_a_shared_volume(lab: &Lab) -> Verdict {
    let ceph = Engine::start(Twice::CEPH)?;
    use_shared(lab, &ceph, |name| !LONG.contains(&name) || name == "databases_lose_nothing")
}

/// Owners are the same on both sides, no set-id program is made, and either node serves what the other one has written.
fn use_shared(lab: &Lab, twice: &Engine, is_chosen: fn(&str) -> bool) -> Verdict {
    twice.script(
        "cd one; mkdir -m 700 hers; echo one > hers/f; chmod 600 hers/f; chown -R 1234:56 hers",
    )?;
    let sum = twice.script("seq 600000 > one/large; cksum < one/large")?;
    let volume = twice.share(lab, "twice")?;
    let (at, stewards) = (volume.path.clone(), twice.stewards()?);
    expect(&stewards.len().to_string(), "2")?;
    let as_her = "setpriv --reuid 1234 --regid 56 --clear-groups";
    let makes = format!("cd {at}/hers; seq 100000 > g; truncate -s 4 g; chmod 4751 g; ln -s g l");
    let words = ["run", "--node", "n1", "--"].into_iter().chain(as_her.split(' '));
    done(lab, &words.chain(["sh", "-euc", &makes]).collect::<Vec<_>>())?;
    let look = "stat -c '%n %u:%g %a %s' hers/*";
    let wanted = "hers/f 1234:56 600 4\nhers/g 1234:56 751 4\nhers/l 1234:56 777 1\n";
    expect(&everywhere(lab, &format!("cd {at}; {look}"))?, wanted)?;
    expect(&twice.script(&format!("cd other; {look}"))?, wanted)?;
    read_straight(lab, &format!("{at}/large"), &sum)?;
    use_git(lab, &at)?;
    use_as_the_tree(lab, &volume, is_chosen)?;
    let (numbers, mut lines) = (format!("stat -c '%d %i' {at} {at}/hers/f"), "one\n".to_owned());
    let before = everywhere(lab, &numbers)?;
    for node in ["n3", "n2", "n3"] {
        done(
            lab,
            &["run", "--node", "n1", "--", "sh", "-c", &format!("echo {node} >> {at}/hers/f")],
        )?;
        done(lab, &["volume", "move", "twice", "--node", node])?;
        lines += &format!("{node}\n");
        expect(
            &everywhere(lab, &format!("{numbers}; cat {at}/hers/f"))?,
            &(before.clone() + &lines),
        )?;
    }
    volume.remove()?;
    stewards.iter().try_for_each(wait_for_end)
}

/// n3 reads a file of 4 MB by its own mount, and sees at once what n2 writes by the other, also if its time stays the same.
fn read_straight(lab: &Lab, path: &str, sum: &str) -> Verdict {
    let on = |node: &str, script: &str| {
        let script = format!("f={path}; {script} exec cksum < $f");
        let words =
            ["run", "--node", node, "--", "env", "DUNIX_PLACE=local", "sh", "-euc", &script];
        run_within(&mut lab.command(&words), LIMIT).map(|outcome| outcome.stdout)
    };
    let received =
        || lab.dunix(&["metrics", "--node", "n3"]).map(|it| volume_bytes_received(&it.stdout));
    let before = received()?;
    expect(&on("n3", "")?, sum)?;
    let bytes = received()? - before;
    if !(1..400_000).contains(&bytes) {
        return Err(format!("{bytes} bytes have come from the volume's node"));
    }
    for change in
        ["seq 2 99999 1<>$f", "seq 3 99999 1<>$f", "truncate -s 2000001 $f", "seq 99999 >>$f"]
    {
        let wanted = on("n2", &format!("{change}; touch -d @1 $f;"))?;
        expect(&on("n3", "")?, &wanted)?;
    }
    Ok(())
}

fn a_volume_fails_without_its_steward(lab: &Lab) -> Verdict {
    let twice = Engine::start(Twice::RAMFS)?;
    let volume = twice.share(lab, "orphan")?;
    for steward in twice.stewards()? {
        pidfd_send_signal(&steward, Signal::KILL).map_err(|error| error.to_string())?;
        wait_for_end(&steward)?;
    }
    let said = everywhere(lab, &format!("mkdir {}/d 2>&1 | sed 's/.*: //'", volume.path))?;
    expect(&said, "Input/output error\n")?;
    volume.remove()
}
