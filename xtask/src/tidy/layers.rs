//! Checks the layering of the workspace: a package may depend only on the layers below it.
//!
//! Each crate below the facade must be usable alone, so it may not depend on its siblings or on higher
//! layers. This applies to dev-dependencies too: a test that needs a sibling crate is in the wrong crate.

use super::Violation;
use crate::Workspace;
use crate::cargo::WORKSPACE_HACK;
use crate::workspace::{Dependency, Package};

/// The crate of shared types, which is the bottom layer.
const BASE: &str = "phalanx-base";

/// The crates that may depend only on `BASE`.
const SIBLINGS: &[&str] = &[
    "phalanx-membership",
    "phalanx-placement",
    "phalanx-discovery",
    "phalanx-transport",
    "phalanx-jobs",
    "phalanx-metadata",
    "phalanx-consensus",
];

/// The upper-layer crates, which are also allowed to depend on `phalanx-jobs` and `phalanx-metadata`.
const UPPER: &[&str] = &["phalanx-topics", DRIVERS, TELEMETRY];
/// The crate of the built-in job classes.
const DRIVERS: &str = "phalanx-drivers";
/// The crate that exports spans to OpenTelemetry.
const TELEMETRY: &str = "phalanx-telemetry";
const BELOW_UPPER: &[&str] = &["phalanx-jobs", "phalanx-metadata"];

/// The crate that connects MQTT clients to topics.
const MQTT: &str = "phalanx-mqtt";
const BELOW_MQTT: &[&str] = &[BASE, "phalanx-topics"];

/// The crate of replicated object storage. It calls workers, and uses placement to choose them.
const DATA: &str = "phalanx-data";
const BELOW_DATA: &[&str] = &[BASE, "phalanx-jobs", "phalanx-placement"];

/// The crate that keeps a job's instances running. It uses placement to choose workers.
const SUPERVISION: &str = "phalanx-supervision";
const BELOW_SUPERVISION: &[&str] = &[BASE, "phalanx-placement"];

/// The crate that connects the `SIBLINGS`.
const ADAPTERS: &str = "phalanx-adapters";

/// The code of the kernel. It may depend on `BASE`, `SIBLINGS` and `ADAPTERS`, and so on no service.
const KERNEL_CORE: &str = "phalanx-node-core";

/// The kernel with its control side, on which the services are built.
const KERNEL: &str = "phalanx-node";

/// The crate that runs topics and the MQTT server on the kernel.
const BROKER: &str = "phalanx-broker";
const BELOW_BROKER: &[&str] = &[BASE, KERNEL, MQTT, "phalanx-topics"];

/// The crate that stores the secrets of jobs and batches.
const VAULT: &str = "phalanx-vault";

/// The crate that runs batches on the kernel.
const BATCH: &str = "phalanx-batch";

/// The client's side of batches of commands, which all front ends share.
const COMMANDS: &str = "phalanx-commands";

/// The crate of the job records, leases and service endpoints on the kernel.
const ORCHESTRATOR: &str = "phalanx-orchestrator";

/// The crate that has the code of the facade.
const CORE: &str = "phalanx-core";
const FACADE: &str = "phalanx";
const SIMULATOR: &str = "phalanx-sim";
/// The crate of the operator protocol. It is layered above the `phalanx` crate, so that it also works with a
/// node that is embedded in an application.
const OPERATOR: &str = "phalanx-operator";
/// The crate that serves the operator API over HTTP.
const WEB: &str = "phalanx-web";
const PROGRAM: &str = "phalanx-cli";

/// The name of the demo package. It may depend on `phalanx-core`, the optional drivers and the
/// dashboard.
const DEMONSTRATION: &str = "cluster-demo";
/// The executable that runs many simulations. Like an application, it defines job classes with the `phalanx` crate.
const SIMULATIONS: &str = "cluster-sim";
const EXAMPLES: &str = "examples";

/// The lower-level crates that an example may depend on, to assemble a node without the `phalanx` crate.
/// Examples may also use the simulator.
const BELOW_EXAMPLES: &[&str] =
    &["phalanx-base", "phalanx-membership", "phalanx-placement", "phalanx-discovery", "phalanx-transport"];

/// The integration tests, which may use the individual crates directly.
const SCENARIOS: &str = "tests";
/// The benchmarks, which may use the same crates as the integration tests.
const BENCHMARKS: &str = "bench";

/// The package that compiles the manual's code snippets, which may use every library.
const PAGES: &str = "pages";
/// The fuzz targets, which may use every library.
const FUZZ: &str = "fuzz";

/// The name of a check package. It verifies that the facade crate exports everything that is needed to use
/// its traits.
const ALONE: &str = "facade";

/// The package of the development tasks, which must build even when nothing else does.
const CHECKS: &str = "xtask";

/// The test helpers, which depend on no other package. Released crates may use them only in tests.
const TEST_KIT: &str = "test-kit";

/// Reports dependencies on a higher or sibling layer, and packages that have no layer.
pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let names: Vec<&str> = workspace.packages.iter().map(|package| package.name.as_str()).collect();
    let mut found = Vec::new();
    for package in &workspace.packages {
        let location = format!("{}/Cargo.toml", workspace.directory(package));
        let messages = check_package(package, &names);
        found.extend(messages.into_iter().map(|message| Violation {
            rule: "layers",
            location: location.clone(),
            message,
        }));
    }
    found
}

fn check_package(package: &Package, workspace: &[&str]) -> Vec<String> {
    if !is_known(&package.name) {
        return vec![format!("{} has no layer: assign one in xtask/src/tidy/layers.rs", package.name)];
    }
    let internal =
        package.dependencies.iter().filter(|dependency| workspace.contains(&dependency.name.as_str()));
    let wrong = internal.filter(|dependency| match dependency.name.as_str() {
        TEST_KIT => package.name.starts_with(FACADE) && dependency.kind.as_deref() != Some("dev"),
        // The examples in the docs of the core import the facade.
        FACADE if package.name == CORE => dependency.kind.as_deref() != Some("dev"),
        name => !may_use(&package.name, name),
    });
    wrong.map(|dependency| message(&package.name, dependency)).collect()
}

fn message(from: &str, to: &Dependency) -> String {
    let kind = to.kind.as_deref().map(|kind| format!(" ({kind}-dependency)")).unwrap_or_default();
    format!(
        "{from} must not depend on {}{kind}: a package may depend only on lower layers, not on its siblings",
        to.name
    )
}

fn is_known(name: &str) -> bool {
    is_library_below_facade(name)
        || [
            FACADE,
            SIMULATOR,
            OPERATOR,
            WEB,
            PROGRAM,
            DEMONSTRATION,
            SIMULATIONS,
            EXAMPLES,
            SCENARIOS,
            BENCHMARKS,
            PAGES,
            FUZZ,
            WORKSPACE_HACK,
            ALONE,
            CHECKS,
            TEST_KIT,
        ]
        .contains(&name)
}

fn is_library_below_facade(name: &str) -> bool {
    [BASE, ADAPTERS, CORE, SUPERVISION, MQTT, DATA, KERNEL, BROKER, VAULT, BATCH, COMMANDS, ORCHESTRATOR]
        .contains(&name)
        || name == KERNEL_CORE
        || SIBLINGS.contains(&name)
        || UPPER.contains(&name)
}

/// Returns whether the package `from` may depend on the package `to`. A package may depend on itself, to
/// enable other features in its tests.
fn may_use(from: &str, to: &str) -> bool {
    if from == to {
        return true;
    }
    match from {
        CHECKS | BASE | TEST_KIT => false,
        CORE | FACADE => is_library_below_facade(to),
        SUPERVISION => BELOW_SUPERVISION.contains(&to),
        MQTT => BELOW_MQTT.contains(&to),
        DATA => BELOW_DATA.contains(&to),
        ADAPTERS => to == BASE || SIBLINGS.contains(&to),
        KERNEL => to == KERNEL_CORE,
        KERNEL_CORE => [BASE, ADAPTERS].contains(&to) || SIBLINGS.contains(&to),
        BROKER => BELOW_BROKER.contains(&to) || SIBLINGS.contains(&to),
        VAULT => [BASE, KERNEL].contains(&to) || SIBLINGS.contains(&to),
        BATCH => [BASE, KERNEL, DATA, VAULT].contains(&to) || SIBLINGS.contains(&to),
        COMMANDS => [BASE, BATCH].contains(&to) || SIBLINGS.contains(&to),
        ORCHESTRATOR => [BASE, KERNEL, DATA, SUPERVISION].contains(&to) || SIBLINGS.contains(&to),
        SIMULATOR | OPERATOR => is_library_below_facade(to) || to == FACADE,
        WEB => is_library_below_facade(to) || [FACADE, OPERATOR].contains(&to),
        PROGRAM => is_library_below_facade(to) || [FACADE, OPERATOR, WEB].contains(&to),
        DEMONSTRATION => [CORE, DRIVERS, OPERATOR, WEB].contains(&to),
        SIMULATIONS => [FACADE, SIMULATOR].contains(&to),
        ALONE => to == FACADE,
        EXAMPLES => [FACADE, SIMULATOR, OPERATOR].contains(&to) || BELOW_EXAMPLES.contains(&to),
        SCENARIOS | BENCHMARKS | WORKSPACE_HACK => {
            is_library_below_facade(to) || [FACADE, SIMULATOR, OPERATOR, WEB, PROGRAM].contains(&to)
        }
        PAGES | FUZZ => is_library_below_facade(to) || [FACADE, SIMULATOR, OPERATOR, WEB].contains(&to),
        upper if UPPER.contains(&upper) => to == BASE || BELOW_UPPER.contains(&to),
        _ => to == BASE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::tests::{dependency, package, workspace};

    /// Returns the violations in a workspace where `from` depends on `to`.
    fn found(from: &str, to: &str) -> Vec<Violation> {
        check(&workspace(vec![package(from, &[to, "serde"]), package(to, &[])]))
    }

    #[test]
    fn dependencies_on_lower_layers_pass() {
        for (from, to) in [
            ("phalanx-jobs", "phalanx-base"),
            ("phalanx-drivers", "phalanx-jobs"),
            ("phalanx-topics", "phalanx-metadata"),
            ("phalanx-telemetry", "phalanx-jobs"),
            ("phalanx", "phalanx-topics"),
            ("phalanx-node-core", "phalanx-transport"),
            ("phalanx-broker", "phalanx-node"),
            ("phalanx", "phalanx-broker"),
            ("phalanx-sim", "phalanx"),
            ("phalanx-operator", "phalanx"),
            ("phalanx-cli", "phalanx"),
            ("phalanx-web", "phalanx-operator"),
            ("phalanx-cli", "phalanx-web"),
            ("phalanx-cli", "phalanx-operator"),
            ("tests", "phalanx-operator"),
            ("examples", "phalanx"),
            ("examples", "phalanx-placement"),
            ("cluster-demo", "phalanx-core"),
            ("cluster-demo", "phalanx-drivers"),
            ("tests", "phalanx-transport"),
            ("pages", "phalanx-sim"),
            ("facade", "phalanx"),
            ("xtask", "test-kit"),
        ] {
            assert_eq!(found(from, to), [], "{from} → {to}");
        }
    }

    #[test]
    fn dependencies_on_higher_or_sibling_layers_are_reported() {
        for (from, to) in [
            ("phalanx-base", "phalanx-jobs"),
            ("phalanx-jobs", "phalanx-transport"),
            ("phalanx-metadata", "phalanx-membership"),
            ("phalanx-placement", "phalanx"),
            ("phalanx-drivers", "phalanx-topics"),
            ("phalanx-drivers", "phalanx-transport"),
            ("phalanx-telemetry", "phalanx"),
            ("phalanx-node-core", "phalanx-data"),
            ("phalanx-node-core", "phalanx-supervision"),
            ("phalanx-node-core", "phalanx-topics"),
            ("phalanx-node-core", "phalanx-mqtt"),
            ("phalanx-node-core", "phalanx-broker"),
            ("phalanx-node-core", "phalanx"),
            ("phalanx-data", "phalanx-node"),
            ("phalanx-broker", "phalanx"),
            ("phalanx", "phalanx-sim"),
            ("phalanx", "phalanx-operator"),
            ("phalanx-operator", "phalanx-cli"),
            ("phalanx-operator", "phalanx-web"),
            ("phalanx-operator", "phalanx-sim"),
            ("phalanx-sim", "phalanx-cli"),
            ("examples", "phalanx-jobs"),
            ("cluster-demo", "phalanx-base"),
            ("xtask", "phalanx-base"),
            ("test-kit", "phalanx-base"),
            ("phalanx", "test-kit"),
        ] {
            assert_eq!(found(from, to).len(), 1, "{from} → {to}");
        }
    }

    #[test]
    fn dev_dependencies_are_checked_too() {
        let mut jobs = package("phalanx-jobs", &[]);
        jobs.dependencies = vec![dependency("phalanx-transport", Some("dev"))];
        let found = check(&workspace(vec![jobs, package("phalanx-transport", &[])]));
        assert_eq!(found[0].location, "crates/phalanx-jobs/Cargo.toml");
        assert!(found[0].message.contains("dev-dependency"), "{}", found[0].message);
    }

    #[test]
    fn package_without_a_layer_is_reported() {
        let found = check(&workspace(vec![package("phalanx-utils", &[])]));
        assert!(found[0].message.contains("no layer"));
    }
}
