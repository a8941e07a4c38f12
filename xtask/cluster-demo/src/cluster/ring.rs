//! A picture of the ring, which the live view and the report share.
//!
//! The partitions of a control node are scattered over the real ring. The picture joins them into one arc, and places the
//! workers that the node hosts along it.

use std::collections::BTreeMap;
use std::f64::consts::TAU;

/// The part of the ring that a control node owns, and its workers. Positions run clockwise from 0 at the top to 1.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Segment<'a> {
    pub(crate) control: &'a str,
    pub(crate) from: f64,
    pub(crate) to: f64,
    pub(crate) workers: Vec<(&'a str, f64)>,
}

/// Divides the ring by the control nodes' `shares`. `hosts` has the control node of each worker.
pub(crate) fn segments<'a>(
    shares: &'a BTreeMap<String, f64>,
    hosts: &'a BTreeMap<String, String>,
) -> Vec<Segment<'a>> {
    let mut segments = Vec::new();
    let mut from = 0.0;

    for (control, share) in shares {
        let hosted: Vec<&String> =
            hosts.iter().filter(|(_, host)| *host == control).map(|(worker, _)| worker).collect();
        let step = share / hosted.len() as f64;
        let place = |(at, worker): (usize, &'a String)| (worker.as_str(), from + step * (at as f64 + 0.5));

        let workers = hosted.into_iter().enumerate().map(place).collect();
        segments.push(Segment { control, from, to: from + share, workers });
        from += share;
    }
    segments
}

/// Returns the point at `position` on a circle around the origin, with y pointing up.
pub(crate) fn point(position: f64, radius: f64) -> (f64, f64) {
    let (x, y) = (position * TAU).sin_cos();
    (x * radius, y * radius)
}

/// Abbreviates a node's name, so that `worker-12` becomes `w12`.
pub(crate) fn short_name(node: &str) -> String {
    let number = node.rsplit('-').next().unwrap_or_default();
    node.chars().take(1).chain(number.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_spread_over_the_arc_of_their_host() {
        let shares = [("c-1".to_owned(), 0.5), ("c-2".to_owned(), 0.5)].into();
        let hosts = ["w-1", "w-2"].map(|worker| (worker.to_owned(), "c-2".to_owned())).into();

        let idle = Segment { control: "c-1", from: 0.0, to: 0.5, workers: Vec::new() };
        let busy =
            Segment { control: "c-2", from: 0.5, to: 1.0, workers: vec![("w-1", 0.625), ("w-2", 0.875)] };
        assert_eq!(segments(&shares, &hosts), [idle, busy]);
    }
}
