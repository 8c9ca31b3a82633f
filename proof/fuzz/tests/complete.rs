//! No type is forgotten, and none has a depth that its sender chooses.

use std::{fs, path::Path};

/// The name and the declaration of each type that can be decoded.
fn declared() -> Vec<(String, String)> {
    let crates = ["abi/ids", "abi/wire", "abi/admin-api"];
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut folders: Vec<_> = crates.iter().map(|name| root.join(name).join("src")).collect();
    let mut names = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("sources") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else {
                names.extend(types(&fs::read_to_string(&path).expect("a source")));
            }
        }
    }
    names
}

/// The public types of a source that derive `Deserialize`.
fn types(source: &str) -> Vec<(String, String)> {
    let behind_derives = source.split("#[derive(").skip(1);
    let decodable = behind_derives.filter(|text| {
        text.split_once(")]").is_some_and(|(derived, _)| derived.contains("Deserialize"))
    });
    let name = |text: &str| {
        let (_, item) = text.split_once("\npub ")?;
        let name = item.split(|c: char| !c.is_alphanumeric()).nth(1)?;
        let end = if item.lines().next()?.ends_with(';') { "\n" } else { "\n}" };
        Some((name.to_owned(), item.split(end).next()?.to_owned()))
    };
    decodable.filter_map(name).collect()
}

#[test]
fn every_type_that_can_be_decoded_has_a_target() {
    let mut declared: Vec<String> = declared().into_iter().map(|(name, _)| name).collect();
    let mut listed: Vec<&str> = dunix_fuzz::DECODABLE.iter().map(|(name, _)| *name).collect();
    declared.sort_unstable();
    listed.sort_unstable();
    let missing: Vec<_> = declared.iter().filter(|name| !listed.contains(&name.as_str())).collect();
    assert!(missing.is_empty(), "add to proof/fuzz/src/types.rs: {missing:?}");
    assert_eq!(listed, declared, "proof/fuzz/src/types.rs (left) and the sources (right)");
}

/// A message could nest it until the decoder's stack overflows, which inputs by chance are too short for.
#[test]
fn no_type_holds_itself() {
    for (name, text) in declared() {
        assert!(!text.contains(&format!("<{name}>")) && !text.contains("<Self>"), "{text}");
    }
}
