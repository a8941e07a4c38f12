//! Fuzzes the messages of batches, their files, the cluster state and MQTT sessions. A decoded message must round-trip
//! through its encoding.

#![cfg_attr(libfuzzer, no_main)]

use fuzz::fuzz_target;
use phalanx_base::fields::{Codec, recode};
use phalanx_batch::internal::{Request, Response};
use phalanx_jobs::items::{Command, FileList, TreeEntry};

const CLIENT_CODECS: &[Codec] =
    &[recode::<Request>, recode::<Response>, recode::<Command>, recode::<FileList>, recode::<TreeEntry>];

fuzz_target!(|bytes: &[u8]| {
    let private = phalanx_batch::internal::codecs();
    let codecs =
        [CLIENT_CODECS, &private, phalanx_consensus::internal::CODECS, phalanx_mqtt::internal::CODECS];

    for codec in codecs.concat() {
        if let Some(encoded) = codec(bytes) {
            assert_eq!(codec(&encoded), Some(encoded));
        }
    }
});
