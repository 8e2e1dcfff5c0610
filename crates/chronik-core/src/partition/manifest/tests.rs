//! The formats of the manifest, its changes and its pages. The tests of `tier` cover how it changes.

use chronik_golden::Golden;

use super::*;

fn object(first_offset: i64, next_offset: i64) -> Object {
    Object {
        name: ObjectName {
            first_offset,
            term: 2,
            random: 3,
            is_page: false,
        },
        first_index: first_offset as u64 + 4,
        last_index: next_offset as u64 + 3,
        last_term: 5,
        next_offset,
        max_ts: 6,
        bytes: 7,
        len: 8,
        footer_position: 9,
        checksum: 11,
        clean_offset: 12,
        objects: 1,
    }
}

fn encode_change(change: &Change) -> bytes::Bytes {
    let mut out = Writer::new();
    change.encode(&mut out);
    out.finish()
}

fn encode_manifest(manifest: &Manifest) -> bytes::Bytes {
    let mut out = Writer::new();
    manifest.encode(&mut out);
    out.finish()
}

#[test]
fn the_formats_match_their_golden_bytes() {
    let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "manifest");
    let objects = [object(0, 10)];
    let (page, page_bytes) = Object::write_page(objects[0].name, &objects).unwrap();
    assert_eq!(page.read_page(&page_bytes).unwrap(), objects);
    golden.add("page", page_bytes);

    let replaced = Change::Replaced {
        old: vec![objects[0].name],
        new: objects.to_vec(),
    };
    let paged = Change::Paged {
        old: vec![objects[0].name],
        new: vec![page],
    };
    let mut manifest = Manifest::default();
    for (name, change) in [
        ("uploaded", Change::Uploaded(objects[0])),
        ("replaced", replaced),
        ("paged", paged),
        ("orphaned", Change::Orphaned(vec![object(20, 30).name])),
        ("forgotten", Change::Forgotten { below: 1 }),
        ("tiered", Change::Tiered(true)),
    ] {
        assert!(manifest.apply(0, &change), "{name}");
        let bytes = encode_change(&change);
        assert_eq!(Change::decode(&mut Reader::new(&bytes)), Ok(change));
        golden.add(name, bytes);
    }

    let bytes = encode_manifest(&manifest);
    assert_eq!(Manifest::decode(&mut Reader::new(&bytes)), Ok(manifest));
    golden.add("manifest", bytes);
    golden.check();
}

#[test]
fn overlapping_objects_are_rejected_after_decoding() {
    let overlapping = vec![object(0, 10), object(5, 20)];
    let end = Position {
        offset: 20,
        ..Position::default()
    };
    let bytes = encode_manifest(&Manifest::restored(overlapping.clone(), end));
    assert!(Manifest::decode(&mut Reader::new(&bytes)).is_err());

    let bytes = encode_change(&Change::Paged {
        old: vec![overlapping[0].name],
        new: overlapping,
    });
    assert!(Change::decode(&mut Reader::new(&bytes)).is_err());
}
