//! Checks the recorded bytes of released messages.

#[doc(hidden)]
pub use serde_json::to_string as to_json;

/// Checks `tests/vectors/NAME.txt` of the calling package, which must depend on `postcard`.
///
/// Each line has one of the listed types, a released encoding in hexadecimal, and its meaning as JSON. The bytes must
/// decode to that meaning, and encode again unchanged. Never change the bytes. After a rename, update only the names.
#[macro_export]
macro_rules! check_vectors {
    ($name:literal: $($type:ident),+ $(,)?) => {
        let file = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vectors/", $name, ".txt"));
        $crate::vectors::check(file, &[$((stringify!($type), |bytes| {
            let value: $type = postcard::from_bytes(bytes).ok()?;
            Some((postcard::to_vec(&value).ok()?, $crate::vectors::to_json(&value).ok()?))
        })),+]);
    };
}

/// Like [`check_vectors!`], for extensions and added fields. The package must depend on `phalanx-base`.
///
/// The bytes are an extension list with one entry, so they also pin the tag and the critical flag.
#[macro_export]
macro_rules! check_extension_vectors {
    ($name:literal: $($type:ident),+ $(,)?) => {
        let file = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vectors/", $name, ".txt"));
        $crate::vectors::check(file, &[$((stringify!($type), |bytes| {
            let value: $type = phalanx_base::extensions::Extensions::decode(bytes).ok()?.get().ok()??;
            let list = phalanx_base::extensions::Extensions::default().with(&value).ok()?;
            Some((list.as_bytes().to_vec(), $crate::vectors::to_json(&value).ok()?))
        })),+]);
    };
}

/// Decodes a message, and returns its encoding and its JSON.
type RoundTrip = fn(&[u8]) -> Option<(Vec<u8>, String)>;

#[doc(hidden)]
pub fn check(file: &str, types: &[(&str, RoundTrip)]) {
    let mut changed = Vec::new();
    for line in file.lines() {
        let [name, hex, json] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("invalid: {line}")
        };
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect(line);
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let (_, round_trip) = types.iter().find(|(known, _)| *known == name).expect(line);
        match round_trip(&bytes) {
            // The member that holds a struct's added fields takes no bytes.
            Some((encoded, meaning))
                if encoded == bytes && meaning.replace(r#","fields":null"#, "") == json => {}
            Some((encoded, meaning)) => changed.push(format!("{line}\n  is now {encoded:02x?} {meaning}")),
            None => changed.push(format!("{line}\n  cannot be decoded")),
        }
    }
    assert!(changed.is_empty(), "released messages have changed:\n{}", changed.join("\n"));
}
