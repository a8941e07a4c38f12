//! The `[secrets]` table of a job file.

use std::collections::BTreeMap;

use phalanx::JobSpec;
use phalanx_base::sorted::SharedSort;
use phalanx_commands::text::Section;
use phalanx_jobs::internal::SecretRef;

pub(super) fn read(section: &mut Section) -> Vec<SecretRef> {
    let mut references = Vec::new();
    for (variable, source) in section.named::<String>("secrets") {
        match SecretRef::new(&variable, &source) {
            Ok(reference) => references.push(reference),
            Err(error) => section.add_error(&format!("secrets.{variable}"), error),
        }
    }
    if let Err(error) = SecretRef::check_count(&references) {
        section.add_error("secrets", error);
    }
    // The order of the keys must not change the task.
    references.shared_sort_by(|a, b| a.variable().cmp(b.variable()));
    references
}

pub(super) fn table(spec: &JobSpec) -> BTreeMap<String, String> {
    SecretRef::in_body(&spec.body).iter().map(|it| (it.variable().to_owned(), it.source())).collect()
}

#[cfg(test)]
#[cfg(all(feature = "process", feature = "docker"))]
mod tests {
    use crate::forms::{file_of, job_of};

    #[test]
    fn secrets_round_trip_and_errors_do_not_quote_the_source() {
        let file = |secrets: &str, work: &str| {
            format!("name = \"web\"\ncount = 1\n\n[secrets]\n{secrets}\n\n{work}\n")
        };
        for work in ["[process]\nprogram = \"sh\"", "[docker]\nimage = \"db\""] {
            let text = file("A = \"shop/db\"\nB = \"file:key\"", work);
            let written = file_of(&job_of(toml::from_str(&text).unwrap()).unwrap());
            assert_eq!((written.text, written.is_whole), (text, true));
            let errors = job_of(toml::from_str(&file("A = \"hunter2!\"", work)).unwrap()).unwrap_err();
            assert!(matches!(&errors[..], [it] if it.starts_with("secrets.A: ") && !it.contains("hunter2")));
        }
    }
}
