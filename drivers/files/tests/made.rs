//! What files are made with, and what becomes of that: scripts in one node's mount, which know the other's as `there`.

mod common;

use common::{Fabric, Shared, in_private_namespace, shell};
use std::fs;

/// Runs a script on a view of a directory and on the directory itself. At its end there are `left` objects more.
fn run(test: &str, script: &str, left: usize) {
    in_private_namespace(test, || {
        for shared in [Shared::View, Shared::Directory] {
            eprintln!("{shared:?}");
            let fabric = Fabric::start(2, shared, |lower| {
                fs::create_dir_all(lower.join("d")).expect("mkdir")
            });
            let (there, objects) = (fabric.mounts[1].display(), fabric.objects());
            let command = format!("umask 022; python3 - {there} <<'END'\n{script}\nEND");
            shell(&fabric.mounts[0], &command);
            let left = if shared == Shared::View { left } else { 0 };
            fabric.wait_for_objects(objects + left);
        }
    });
}

/// acl(5): a list lets in whom it names and nobody else, on all nodes, from the moment that it is set; new files inherit it,
/// whatever their maker's mask is; chmod(2) changes the mask.
#[test]
fn lists_of_access_hold_on_all_nodes() {
    let script = r#"
import os, struct, sys
ACCESS, DEFAULT = "system.posix_acl_access", "system.posix_acl_default"
OWNER, USER, GROUP, MASK, OTHERS, NOBODY = 1, 2, 4, 16, 32, 0xffffffff
def acl(*entries): return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
def allowing(named, mask=7, others=0):
    return acl((OWNER, 7, NOBODY), (USER, named, 1234), (GROUP, 0, NOBODY), (MASK, mask, NOBODY), (OTHERS, others, NOBODY))
def mode(path): return os.stat(path).st_mode & 0o7777
def may(path, how, user=1234):
    child = os.fork()
    if not child:
        os.setgroups([]); os.setgid(user); os.setuid(user)
        os._exit(0 if os.access(path, how) else 1)
    return os.waitpid(child, 0)[1] == 0
there = sys.argv[1] + "/"
open("secret", "w").write("x"); os.chmod("secret", 0o600)
assert not may(there + "secret", os.R_OK)
os.setxattr("secret", ACCESS, allowing(4))
assert may(there + "secret", os.R_OK) and not may(there + "secret", os.W_OK) and not may(there + "secret", os.R_OK, 1235)
assert os.getxattr(there + "secret", ACCESS) == allowing(4) and mode(there + "secret") == 0o770
os.chmod(there + "secret", 0o700)
assert not may("secret", os.R_OK) and os.getxattr("secret", ACCESS) == allowing(4, mask=0)
os.setxattr(there + "secret", ACCESS, acl((OWNER, 6, NOBODY), (GROUP, 0, NOBODY), (OTHERS, 4, NOBODY)))
assert mode("secret") == 0o604 and os.listxattr("secret") == [] and may("secret", os.R_OK)
os.mkdir("ours"); os.setxattr("ours", DEFAULT, allowing(6, others=5))
os.umask(0o077)
for base in "", there:
    os.close(os.open(base + "ours/file", os.O_CREAT, 0o664)); os.mkdir(base + "ours/dir", 0o775)
    os.close(os.open(base + "ours/dir/below", os.O_CREAT, 0o640))
    assert (mode("ours/file"), mode("ours/dir"), mode("ours/dir/below")) == (0o664, 0o775, 0o640)
    assert may("ours/file", os.W_OK) and may(there + "ours/file", os.W_OK) and not may("ours/dir/below", os.W_OK)
    assert os.getxattr("ours/dir", DEFAULT) == allowing(6, others=5)
    os.unlink("ours/dir/below"); os.rmdir(there + "ours/dir"); os.unlink("ours/file")
os.removexattr(there + "ours", DEFAULT); os.close(os.open("ours/file", os.O_CREAT, 0o664))
assert mode(there + "ours/file") == 0o600
try: os.setxattr("secret", ACCESS, acl((USER, 7, 1234))); assert False
except OSError as error: assert error.errno == 22
"#;
    run("lists_of_access_hold_on_all_nodes", script, 1);
}

/// open(2), `O_TMPFILE`: a file without a name shows nowhere, goes with its last descriptor, and can be given a name before. Kernels
/// cannot ask for one: the shim does by a name that is none.
#[test]
fn files_without_a_name_can_be_given_one() {
    let script = r#"
import os, sys
def linked(fd, name, folder):
    os.getxattr(fd, "system.dunix.named"); os.mknod(name, 0o107001, dir_fd=folder)
there = sys.argv[1] + "/"
folder = os.open("d", os.O_RDONLY)
before = os.listdir("d")
def make(): return os.open("d/.dunix-nameless-x", os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o640)
lost, kept = make(), make()
for fd in lost, kept: os.write(fd, b"complete"); assert os.fstat(fd).st_nlink == 0
assert os.listdir("d") == os.listdir(there + "d") == before
os.chmod(lost, 0o600); os.close(lost)
linked(kept, "kept", folder)
stat = os.stat(there + "d/kept")
assert (stat.st_nlink, stat.st_mode & 0o777, open(there + "d/kept").read()) == (1, 0o640, "complete")
assert os.fstat(kept).st_nlink == 1
os.link("d/kept", "d/again"); assert os.stat(there + "d/kept").st_nlink == 2
os.unlink("d/kept"); os.close(kept); assert open(there + "d/again").read() == "complete"
"#;
    run("files_without_a_name_can_be_given_one", script, 1);
}

/// unlink(2): a file goes with its last descriptor, also if that was opened when it had no name any more.
#[test]
fn a_removed_file_that_is_opened_again_goes() {
    let script = r#"
import os, sys
for path in "here", sys.argv[1] + "/there":
    first = os.open(path, os.O_CREAT | os.O_RDWR, 0o600)
    os.write(first, b"data"); os.fsync(first); os.unlink(path)
    assert open(f"/proc/self/fd/{first}").read() == "data"
"#;
    run("a_removed_file_that_is_opened_again_goes", script, 0);
}
