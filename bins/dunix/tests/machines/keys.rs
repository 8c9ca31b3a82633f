//! `dunix init`: files that nobody else reads, numbers that are never given twice.

use crate::rig::{Keys, init};
use std::fs;
use std::os::unix::fs::PermissionsExt;

#[test]
fn numbers_are_given_once_and_files_are_secret() {
    let keys = Keys::new("numbers", 2);
    fs::remove_file(keys.file(2)).expect("it was made");
    let made = keys.init(&["--add", "2"]);
    assert_eq!(made, format!("{}\n{}\n", keys.file(3), keys.file(4)), "2 was given");
    let files: Vec<_> = fs::read_dir(&keys.directory).expect("there").flatten().collect();
    assert_eq!(files.len(), 4, "{files:?}: the authority's, n1, n3 and n4");
    for file in files {
        let mode = file.metadata().expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file:?}");
    }
    let node = fs::read_to_string(keys.file(3)).expect("readable");
    let authority = fs::read_to_string(keys.directory.join("ca.json")).expect("readable");
    let authority: serde_json::Value = serde_json::from_str(&authority).expect("JSON");
    let secret = authority["ca_key_pem"].as_str().expect("a key");
    let node: serde_json::Value = serde_json::from_str(&node).expect("JSON");
    let has_secret = |value: &serde_json::Value| value.as_str() == Some(secret);
    assert!(!node.as_object().expect("a node").values().any(has_secret), "it could certify others");
}

#[test]
fn nothing_is_overwritten_and_errors_say_what_to_do() {
    let keys = Keys::new("once", 1);
    let refused = |fabric: &str, arguments: &[&str], why: &str| {
        let output = init(fabric, &keys.directory, arguments);
        assert_eq!(output.status.code(), Some(1));
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(said.contains(why), "{said}");
    };
    let before = fs::read(keys.directory.join("ca.json")).expect("readable");
    refused("once", &["--nodes", "1"], "add nodes to it with: dunix init once --add 1");
    refused("other", &["--add", "1"], "is of the fabric once, not of other");
    assert_eq!(fs::read(keys.directory.join("ca.json")).expect("readable"), before);
    // A file that is there already stays; its number is not given again.
    fs::write(keys.file(2), "mine").expect("writable");
    refused("once", &["--add", "1"], "File exists");
    assert_eq!(fs::read_to_string(keys.file(2)).expect("readable"), "mine");
    assert_eq!(keys.init(&["--add", "1"]), format!("{}\n", keys.file(3)));
    let empty = keys.directory.join("empty");
    let output = init("once", &empty, &["--add", "1"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("empty: No such file"));
}

#[test]
fn a_fabric_may_have_more_members_than_a_lab() {
    let keys = Keys::new("many", 100);
    assert!(fs::exists(keys.file(100)).expect("readable"));
    let output = init("many", &keys.directory, &["--add", "4000"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("4095 members at most"), "{output:?}");
    assert_eq!(keys.init(&["--add", "1"]), format!("{}\n", keys.file(101)), "no number is lost");
}
