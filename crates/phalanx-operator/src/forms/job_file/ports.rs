//! The key `ports` of a job file.

use phalanx::{JobSpec, Jobs};
use phalanx_commands::text::Section;
use phalanx_drivers::health::HealthCheck;
use phalanx_drivers::ports::{PortError, PortRequest, check};

/// Reads the named ports, and checks that they include the one that the health check probes.
pub(super) fn read(section: &mut Section, health: Option<&HealthCheck>) -> Vec<PortRequest> {
    let ports = section.all("ports");
    match check(&ports, health) {
        Err(PortError::Undeclared(_)) if section.has_error("ports") => {}
        Err(error @ PortError::Undeclared(_)) => section.add_error("health", error),
        Err(error) => section.add_error("ports", error),
        Ok(()) => {}
    }
    ports
}

/// Returns the named ports of a job's tasks.
pub(crate) fn ports_of(spec: &JobSpec) -> Vec<PortRequest> {
    #[cfg(feature = "process")]
    if let Some(run) = Jobs::body::<phalanx_drivers::process::Process>(spec) {
        return run.get_ports();
    }
    #[cfg(feature = "docker")]
    if let Some(phalanx_drivers::docker::Work::Run(run)) = Jobs::body::<phalanx_drivers::docker::Docker>(spec)
    {
        return run.get_ports();
    }
    Vec::new()
}

/// Returns a warning for each placeholder that names no port of the job, and is therefore not replaced.
pub(super) fn warnings(spec: &JobSpec) -> Vec<String> {
    let (ports, words) = (ports_of(spec), crate::forms::program(spec));
    let names = words.iter().flat_map(|word| word.split("{port.").skip(1));
    let names = names.filter_map(|rest| Some(rest.split_once('}')?.0));
    let unknown = names.filter(|name| !ports.iter().any(|port| port.name == *name));
    unknown
        .map(|name| format!("ports: the placeholder {{port.{name}}} is not replaced: add {name:?} here"))
        .collect()
}

#[cfg(test)]
#[cfg(all(feature = "process", feature = "docker"))]
mod tests {
    use crate::forms::{file_of, job_of};

    const START: &str = "name = \"web\"\ncount = 1\n";

    #[test]
    fn ports_and_auto_revert_round_trip() {
        for rest in [
            "ports = [\"http\", \"admin\"]\n\n[update]\nauto-revert = true\n\n[health]\nhttp = \"http/up\"\n\n\
             [process]\nprogram = \"sh\"\n",
            "ports = [\"db:5432\"]\n\n[health]\nport = \"db\"\n\n[docker]\nimage = \"db\"\nnetwork = \"bridge\"\n",
        ] {
            let text = format!("{START}{rest}");
            let file = file_of(&job_of(toml::from_str(&text).unwrap()).unwrap());
            assert_eq!((file.text, file.is_whole), (text, true));
        }
    }

    #[test]
    fn each_mistake_has_one_error() {
        for (rest, expected) in [
            ("ports = [8080]\nprocess.program = 'sh'", "give a name such as"),
            ("ports = ['a', 'a']\nprocess.program = 'sh'", "listed twice"),
            ("ports = ['a:80']\nprocess.program = 'sh'", "only a container"),
            ("ports = ['a']\ndocker.image = 'i'", "network = \"bridge\""),
            ("health.port = 'a'\nprocess.program = 'sh'", "not in `ports`"),
        ] {
            let errors = job_of(toml::from_str(&format!("{START}{rest}")).unwrap()).unwrap_err();
            assert!(matches!(&errors[..], [error] if error.contains(expected)), "{rest}: {errors:?}");
        }
    }
}
