//! Tests of the secret file format, and of the values that survive a rotation.

use phalanx_base::Role;
use proptest::prelude::*;

use super::*;
use crate::ClusterId;

fn rotation() -> [Secrets; 3] {
    let old = Secrets::from(Secret::random());
    let both = old.with_new(Secret::random()).unwrap();
    let new = both.without_older();
    [old, both, new]
}

fn id(credential: impl Into<Credential>) -> ClusterId {
    ClusterId::derive("media", &credential.into()).unwrap()
}

#[test]
fn cluster_id_survives_rotations() {
    let [old, both, new] = rotation();
    let next = new.with_new(Secret::random()).unwrap();
    let last = next.without_older();
    let first = id(old.present());
    for secrets in [&old, &both, &new, &next, &last] {
        let read: Secrets = secrets.expose().parse().unwrap();
        let workers: WorkerCredentials = secrets.worker_credentials().expose().parse().unwrap();
        assert_eq!([id(&read), id(&workers)], [first; 2]);
        assert!(!Credential::from(&workers).may_be(Role::Control));
        assert_eq!(Credential::from(secrets).secrets(), 1 + usize::from(secrets.older().is_some()));
    }
    assert_ne!(id(last.present()), first, "a secret without the cluster line yields a different cluster");
    assert_eq!(next.with_new(Secret::random()).err(), Some(SecretsError::StillChanging));
    assert_eq!(last.without_older().expose(), last.expose());
    assert_eq!(old.without_older().expose(), old.expose(), "there is no older secret to remove");
}

#[test]
fn single_secret_keeps_its_original_text_form() {
    let secret = Secret::random();
    assert_eq!(Secrets::from(secret.clone()).expose(), secret.expose());
    let worker = Secrets::from(secret.clone()).worker_credentials().expose();
    assert_eq!(worker, secret.worker_credential().expose());
}

#[test]
fn seals_stay_verifiable_during_a_rotation() {
    let steps = rotation().map(|secrets| Credential::from(&secrets));
    let seals: Vec<_> = steps.iter().map(|step| step.seal("media").unwrap()).collect();
    let verifies = |from: usize, to: usize| {
        let by_each = seals[from].seal_by_each(b"m");
        by_each.iter().any(|seal| seals[to].is_sealed(b"m", seal))
    };
    for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (0, 0), (1, 1), (2, 2)] {
        assert!(verifies(from, to), "{from} to {to}");
    }
    assert!(!verifies(0, 2), "a retired secret's seal is rejected");
    let stable = seals.iter().map(|seal| seal.lasting(b"m").unwrap()).collect::<Vec<_>>();
    assert_eq!([stable[0], seals[0].seal(b"m").unwrap()], [stable[1], stable[2]]);
    assert!(
        !seals[2].is_sealed(b"m", &stable[2]),
        "the first key no longer authenticates after it is retired"
    );
    // A running node that replaces its keys ends up with the same seals.
    let running = steps[0].clone();
    let seal = running.seal("media").unwrap();
    running.replace(&steps[1]);
    running.replace(&steps[2]);
    assert_eq!([seal.lasting(b"m"), seal.seal(b"m")], [seals[2].lasting(b"m"), seals[2].seal(b"m")]);
}

#[test]
fn parsing_tolerates_whitespace_quotes_and_case() {
    let [_, both, new] = rotation();
    for secrets in [both, new] {
        let text = secrets.expose();
        let (first, rest) = text.split_once('\n').unwrap();
        for saved in [
            format!("\u{feff}{text}\r\n"),
            format!("\n  {first} \r\n\r\n\t{rest}\n\n\n"),
            format!("\"{first}\"\n'{rest}'"),
            text.to_uppercase(),
        ] {
            assert_eq!(saved.parse::<Secrets>().unwrap().expose(), text, "{saved:?}");
        }
    }
}

#[test]
fn errors_name_the_line_without_quoting_it() {
    let [old, both, new] = rotation();
    let old = old.expose();
    let both = both.expose();
    let third = Secret::random().expose();
    let (current, line) = new.expose().split_once('\n').map(|(a, b)| (a.to_owned(), b.to_owned())).unwrap();
    let read = |text: &str| text.parse::<Secrets>().unwrap_err();
    let prefix = SecretTextError::Prefix { expected: Secret::PREFIX };
    assert_eq!(read(""), SecretsError::None);
    assert_eq!(read(&line), SecretsError::None);
    assert_eq!(read("hunter2"), SecretsError::Text(prefix));
    assert_eq!(read(&format!("{old}\n\nhunter2")), SecretsError::Line { line: 3, error: prefix });
    assert_eq!(read(&format!("{both}\n{third}")), SecretsError::TooMany { line: 3 });
    assert_eq!(read(&format!("{old}\n{old}")), SecretsError::TooMany { line: 2 });
    assert_eq!(read(&format!("{current}\n{line}\n{line}")), SecretsError::TooMany { line: 3 });
    let (_, for_workers) = new
        .worker_credentials()
        .expose()
        .split_once('\n')
        .map(|(a, b)| (a.to_owned(), b.to_owned()))
        .unwrap();
    assert_eq!(read(&format!("{current}\n{for_workers}")), SecretsError::ForWorkers { line: 2 });
    assert!(!format!("{new:?} {:?}", new.worker_credentials()).contains("phalanx-"));
}

proptest! {
    #[test]
    fn parsing_arbitrary_text_does_not_panic(text in "(phalanx-(secret|cluster|worker)-[a-z2-7]{0,40}[\r\n ]{0,2}){0,4}") {
        let _ = text.parse::<Secrets>();
        let _ = text.parse::<WorkerCredentials>();
    }
}
