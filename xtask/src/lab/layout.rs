//! The hosts of a lab, and how they differ.

/// The programs that workers allow by default.
pub(super) const PROGRAMS: &str = "sh,bash,cat,cp,dd,echo,false,gzip,python3,sha256sum,sleep,tar,true,wc";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Control,
    /// A worker that offers this many cores, and a GiB of memory for each.
    Worker(u8),
    /// A machine without a node, whose login has this role.
    Laptop(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limitation {
    Nat,
    SmallDisk { mebibytes: u32 },
    MissingProgram(&'static str),
    SlowLink { kilobits: u32, round_trip_ms: u32 },
}

/// The hosts, in the order of their addresses.
pub(super) const HOSTS: [(&str, Role, Option<Limitation>); 9] = [
    ("c1", Role::Control, None),
    ("c2", Role::Control, None),
    ("c3", Role::Control, None),
    ("w1", Role::Worker(8), None),
    ("w2", Role::Worker(4), Some(Limitation::Nat)),
    ("w3", Role::Worker(2), Some(Limitation::SmallDisk { mebibytes: 64 })),
    ("w4", Role::Worker(1), Some(Limitation::MissingProgram("gzip"))),
    ("laptop1", Role::Laptop("admin"), None),
    ("laptop2", Role::Laptop("run"), Some(Limitation::SlowLink { kilobits: 5_000, round_trip_ms: 50 })),
];

/// The hosts that do not see the shared directory of a lab that has one.
pub(super) const UNMOUNTED: [&str; 2] = ["w4", "laptop2"];
