//! A tree that outlives its nodes.

mod common;

use common::{Fabric, Shared, in_private_namespace, shell};
use std::{fs, path::Path};

fn fill(lower: &Path) {
    shell(
        lower,
        "mkdir -p etc home/old srv/deep run tmp var
         echo host > etc/passwd; echo host > etc/kept; echo host > etc/changed; echo host > etc/gone
         echo host > home/old/f; ln home/old/f home/old/link; ln -s old home/l; echo host > srv/deep/f",
    );
}

/// Everything below a directory: kinds, modes, owners, links, sizes, names, targets, data.
fn described(root: &Path) -> String {
    shell(
        root,
        r"find . -printf '%y %m %U %G %n %s %p %l\n' | sed 's/^\(d.* \)[0-9]* \(\..*\)/\1\2/' | sort -k7
          find . -type f | sort | xargs md5sum",
    )
}

#[test]
fn what_was_changed_is_there_after_a_restart() {
    in_private_namespace("what_was_changed_is_there_after_a_restart", || {
        let mut fabric = Fabric::start(2, Shared::LastingView, fill);
        shell(
            &fabric.at(0, ""),
            "echo user >> etc/passwd; chmod 600 etc/changed; chown 7:8 etc/changed; rm etc/gone
             mv home/old home/new; echo more >> home/new/link; truncate -s 5M home/sparse
             mkdir -p srv/made/below; mkfifo srv/made/fifo; ln -s nowhere srv/made/link",
        );
        shell(
            &fabric.at(1, ""),
            "mkdir work; cd work; for i in $(seq 300); do echo $i > f$i; done; mv f7 f8; rm f9
             setfattr -n user.who -v me f10 2>/dev/null || true; sync f300",
        );
        let before = described(&fabric.at(0, ""));
        assert_eq!(described(&fabric.at(1, "")), before);
        let script = "mkdir run/daemon; echo 4711 > run/daemon/pid; chmod 700 tmp; echo x > tmp/x";
        shell(&fabric.at(0, ""), script);
        for _ in 0..2 {
            fabric.restart(|_| {});
            assert_eq!(described(&fabric.at(1, "")), before);
        }
        assert_eq!(fs::read_to_string(fabric.lower.join("etc/passwd")).expect("read"), "host\n");
        // The host goes on, too: what the fabric has not changed is the host's, as it is now.
        fabric.restart(|lower| {
            shell(lower, "for f in kept passwd more; do echo new > etc/$f; done; rm -r srv/deep");
        });
        let seen = shell(&fabric.at(0, "etc"), "cat kept more passwd; ls ../srv ; test ! -e gone");
        assert_eq!(seen, "new\nnew\nhost\nuser\nmade\n");
        shell(&fabric.at(0, ""), "echo mine > srv/made/g");
        fabric.restart(|lower| {
            shell(lower, "mv srv moved; ln -s moved srv");
        });
        assert_eq!(shell(&fabric.at(0, ""), "cat srv/made/g"), "mine\n");
    });
}

/// The host gives a file further names after the fabric has counted them, or its former one is back with `/tmp`.
#[test]
fn data_outlast_names_that_came_later() {
    in_private_namespace("data_outlast_names_that_came_later", || {
        let mut fabric = Fabric::start(1, Shared::LastingView, fill);
        fabric.restart(|lower| {
            shell(lower, "mkdir tmp/made; echo host > tmp/made/f");
        });
        let write = "mv tmp/made srv; for f in srv/*/f etc/kept; do echo mine >> $f; sync $f; done";
        shell(&fabric.at(0, ""), write);
        shell(&fabric.lower, "cp -al srv/deep var/copy");
        shell(&fabric.at(0, ""), "rm -r var/copy; sync -f .");
        fabric.restart(|lower| {
            shell(lower, "ln etc/kept etc/link; mkdir var/later; ln etc/kept var/later/link");
        });
        let remove = "echo other > tmp/made/f; rm -r tmp/made etc/link var/later; sync -f .";
        shell(&fabric.at(0, ""), remove);
        for _ in 0..2 {
            let seen = shell(&fabric.at(0, ""), "cat srv/deep/f srv/made/f etc/kept");
            assert_eq!(seen, "host\nmine\n".repeat(3));
            fabric.restart(|_| {});
        }
    });
}

/// What the host has at a name now does not get the number of what the fabric has kept.
#[test]
fn data_outlast_new_files_at_their_former_names() {
    in_private_namespace("data_outlast_new_files_at_their_former_names", || {
        let mut fabric = Fabric::start(1, Shared::LastingView, fill);
        fabric.restart(|lower| {
            shell(lower, "for f in a b; do echo host > var/$f; ln var/$f var/$f.link; done");
        });
        let write = "echo mine | tee -a var/a var/b > tmp/f; mv tmp kept; sync -f .";
        shell(&fabric.at(0, ""), write);
        // One of the two is not the name by which its file was found.
        fabric.restart(|lower| {
            shell(lower, "cd var; for f in a b.link; do echo new > n; mv n $f; done");
        });
        let look = "cat kept/f; for f in a b; do cat var/$f* | grep -m1 mine; done";
        assert_eq!(shell(&fabric.at(0, ""), look), "mine\n".repeat(3));
    });
}

/// A file system without room refuses what needs some, lets files be removed, and keeps what there was.
#[test]
fn a_full_disk_loses_nothing() {
    in_private_namespace("a_full_disk_loses_nothing", || {
        let mut fabric = Fabric::start(1, Shared::LastingView, fill);
        fabric.restart(|lower| {
            shell(lower, "mount -t tmpfs -o size=8M none ../upper");
        });
        let root = fabric.at(0, "");
        shell(
            &root,
            "mkdir d; cd d; echo kept > kept; ! dd if=/dev/zero of=big bs=64k 2>/dev/null
             seq -f %0200.0f 20000 | xargs sh -c 'mkdir $@ || exit 255' sh 2>/dev/null && exit 1
             cat kept; rm big; echo again > again; sync again",
        );
        let before = described(&root);
        fabric.restart(|_| {});
        assert_eq!(described(&fabric.at(0, "")), before);
        fabric.restart(|lower| {
            shell(lower, "umount --lazy ../upper");
        });
    });
}

/// Who looks for what to remove takes no room from that, nor does a restart.
#[test]
fn a_full_disk_can_be_emptied() {
    in_private_namespace("a_full_disk_can_be_emptied", || {
        let mut fabric = Fabric::start(1, Shared::LastingView, fill);
        fabric.restart(|lower| {
            shell(lower, "mkdir many; cd many; seq -f %0200.0f 8000 | xargs touch");
            shell(lower, "mount -t tmpfs -o size=8M none ../upper");
        });
        let fill = "! dd if=/dev/zero of=big bs=64k 2>/dev/null";
        let empty = "ls many >/dev/null; rm big; echo again >> again; sync again; cat again";
        shell(&fabric.at(0, ""), fill);
        assert_eq!(shell(&fabric.at(0, ""), empty), "again\n");
        shell(&fabric.at(0, ""), fill);
        shell(&fabric.at(0, ""), "ls many >/dev/null; rm many/$(printf %0200d 1)");
        for _ in 0..2 {
            fabric.restart(|_| {});
        }
        assert_eq!(shell(&fabric.at(0, ""), empty), "again\nagain\n");
        // Nor do removals that give none.
        shell(&fabric.at(0, ""), &format!("{fill}; ! rm -rf many 2>/dev/null"));
        assert_eq!(shell(&fabric.at(0, ""), empty), "again\n".repeat(3));
        fabric.restart(|lower| {
            shell(lower, "umount --lazy ../upper");
        });
    });
}

/// The room of removed files is there for who appends, and what he is told is written is.
#[test]
fn who_appends_to_a_full_disk_has_the_room_of_removed_files() {
    in_private_namespace("who_appends_to_a_full_disk_has_the_room_of_removed_files", || {
        let mut fabric = Fabric::start(2, Shared::LastingView, fill);
        fabric.restart(|lower| {
            shell(lower, "mount -t tmpfs -o size=8M none ../upper");
        });
        let script = "echo 0 > etc/kept; ! dd if=/dev/zero of=big bs=64k 2>/dev/null; rm big
            seq 20000 >> etc/kept; seq 0 20000 | cmp - etc/kept && echo whole";
        assert_eq!(shell(&fabric.at(1, ""), script), "whole\n");
        fabric.restart(|lower| {
            shell(lower, "umount --lazy ../upper");
        });
    });
}
