//! Lenient parsing of user input, which accepts unambiguous variants such as `True`, `Worker`, or a number
//! with surrounding spaces.

use std::any::Any;
use std::fmt::Display;
use std::net::AddrParseError;
use std::num::{IntErrorKind, ParseIntError};
use std::str::{FromStr, ParseBoolError};

/// Parses user input as `T`. If the exact text does not parse, tries these variants: without surrounding
/// whitespace, in lowercase if it is a single word, and with `yes`, `on`, `1`, `no`, `off` and `0` read as
/// booleans.
///
/// # Errors
/// Returns a message that explains what to write instead.
pub fn value_of<T>(text: &str) -> Result<T, String>
where
    T: FromStr<Err: Display + 'static>,
{
    text.parse().or_else(|error| {
        let variants = spellings(text.trim());
        variants.iter().find_map(|text| text.parse().ok()).ok_or_else(|| error_message(&error))
    })
}

/// Returns the unambiguous alternative spellings of `text`. The case of a unit is kept, because `5M` is not
/// `5m`.
fn spellings(text: &str) -> Vec<String> {
    let mut variants = vec![text.to_owned()];
    let lowercase = text.to_ascii_lowercase();
    match lowercase.as_str() {
        "yes" | "on" | "1" => variants.push("true".to_owned()),
        "no" | "off" | "0" => variants.push("false".to_owned()),
        _ => {}
    }
    if lowercase.bytes().all(|letter| letter.is_ascii_lowercase() || letter == b'-') {
        variants.push(lowercase);
    }
    variants
}

/// Returns a message for a parse error. Replaces the standard library's messages, which are written for
/// programmers.
fn error_message<E: Display + 'static>(error: &E) -> String {
    let any: &dyn Any = error;
    if let Some(error) = any.downcast_ref::<ParseIntError>() {
        return match error.kind() {
            IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "the number is too large".to_owned(),
            _ => "use a whole number, such as 3".to_owned(),
        };
    }
    if any.is::<ParseBoolError>() {
        return "use true or false".to_owned();
    }
    if any.is::<AddrParseError>() {
        return "use an IP address and a port, such as 127.0.0.1:7000".to_owned();
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use phalanx_base::TimeSpan;

    use super::*;
    use crate::text::Size;

    #[test]
    fn unambiguous_spellings_are_accepted() {
        for text in ["true", "True", "TRUE", " yes ", "On", "1"] {
            assert_eq!(value_of(text), Ok(true), "{text}");
        }
        for text in ["false", "False", "no", "off", "0"] {
            assert_eq!(value_of(text), Ok(false), "{text}");
        }
        assert_eq!((value_of(" 7"), value_of("7\t")), (Ok(7_u32), Ok(7_u8)));
        assert_eq!(spellings("Least-Loaded"), ["Least-Loaded", "least-loaded"]);
        assert_eq!(value_of(" As It Is "), Ok(" As It Is ".to_owned()));
    }

    #[test]
    fn units_are_case_sensitive() {
        assert!(value_of::<TimeSpan>("5M").unwrap_err().contains("5m"));
        assert!(value_of::<Size>("8Mb").unwrap_err().contains("8MB"));
    }

    #[test]
    fn errors_explain_what_to_write() {
        for (result, expected) in [
            (value_of::<u8>("many").map(drop), "whole number"),
            (value_of::<u8>("-1").map(drop), "whole number"),
            (value_of::<u8>("256").map(drop), "too large"),
            (value_of::<bool>("maybe").map(drop), "true or false"),
            (value_of::<SocketAddr>("control-1:7000").map(drop), "such as 127.0.0.1:7000"),
        ] {
            assert!(result.as_ref().is_err_and(|result| result.contains(expected)), "{result:?}");
        }
    }
}
