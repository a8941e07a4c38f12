//! Infers the release of a node whose number is unknown, because the node or its owner is older than 0.1.15.

use phalanx_base::release::Release;

/// For each release, a built-in class that it has added to every node.
const MARKERS: [(Release, &str); 2] =
    [(Release::V0_1_14, "phalanx.batch-runner-fields"), (Release::V0_1_13, "phalanx.batch-runner")];

/// Returns a lower bound on the release of a node that has the classes with these names.
pub fn infer_release<'a>(classes: impl Iterator<Item = &'a str>) -> Release {
    let markers = classes.filter_map(|class| MARKERS.iter().find(|(_, marker)| *marker == class));
    markers.map(|(release, _)| *release).max().unwrap_or(Release::FIRST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_of_released_nodes_are_recognized() {
        let classes = ["process", "phalanx.batch-runner", "phalanx.batch-runner-fields"];
        let releases = [1, 2, 3].map(|count| infer_release(classes.into_iter().take(count)).to_string());
        assert_eq!(releases, ["0.1.0", "0.1.13", "0.1.14"]);
    }
}
