//! Bundles the dashboard into one HTML file that works offline and loads nothing else.

use std::fmt::Write;

use serde_json::{Map, Value};

use crate::assets::files;

/// The prefix of the JavaScript module names in the page's import map. The map is needed because inlined
/// modules have no URL that a relative import could use.
const PREFIX: &str = "phalanx/";

const STYLE: &str = r#"<link rel="stylesheet" href="style.css">"#;
const SCRIPT: &str = r#"<script type="module" src="app.js"></script>"#;
const ICON: &str = "\"icon.svg\"";

/// Returns the bundled dashboard with the recording embedded.
pub(super) fn page(record: &Value) -> String {
    let text = |name: &str| files().find(|(own, _)| *own == name).map_or_else(String::new, |(_, text)| text);
    let icon = format!("\"{}\"", data_url("image/svg+xml", &text("icon.svg")));
    // Include the license of the vendored code.
    let is_bundled = |name: &str| name.ends_with(".js") || name.ends_with("LICENSE");
    let modules = files().filter(|(name, _)| is_bundled(name)).map(|(name, text)| {
        let module = rewrite_imports(name, &text).replace(ICON, &icon);
        (format!("{PREFIX}{name}"), data_url("text/javascript", &module).into())
    });
    let modules: Map<String, Value> = modules.collect();
    let script = format!(
        "<script type=\"importmap\">{}</script>\n    <script type=\"application/json\" id=\"record\">{}</script>\n    \
         <script type=\"module\">import \"{PREFIX}app.js\";</script>",
        script_safe_json(&serde_json::json!({"imports": modules})),
        script_safe_json(record),
    );
    let style = format!("<style>\n{}</style>", text("style.css"));
    text("index.html").replace(ICON, &icon).replacen(STYLE, &style, 1).replacen(SCRIPT, &script, 1)
}

/// Serializes JSON with `<` escaped, so that it cannot close its `<script>` element.
fn script_safe_json(value: &Value) -> String {
    value.to_string().replace('<', "\\u003c")
}

/// Encodes a text as a `data:` URL with the given media type.
fn data_url(kind: &str, text: &str) -> String {
    let mut url = format!("data:{kind},");
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            url.push(char::from(byte));
        } else {
            // Writing to a `String` cannot fail.
            let _ = write!(url, "%{byte:02X}");
        }
    }
    url
}

/// Rewrites the relative imports of the module `name` to import map names.
fn rewrite_imports(name: &str, text: &str) -> String {
    const IMPORT: &str = "from \".";
    let mut pieces = text.split(IMPORT);
    let mut rewritten = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        // `./` resolves in the module's directory, and `../` in its parent.
        let directory = name.rsplit_once('/').map_or("", |(directory, _)| directory);
        let (directory, rest) = match piece.strip_prefix("./") {
            Some(rest) => (directory.rsplit_once('/').map_or("", |(parent, _)| parent), rest),
            None => (directory, piece.trim_start_matches('/')),
        };
        let slash = if directory.is_empty() { "" } else { "/" };
        rewritten.extend(["from \"", PREFIX, directory, slash, rest]);
    }
    rewritten
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn relative_imports_are_rewritten() {
        let import = |path: &str| format!("import {{ a }} from \"{path}\";");
        for (module, path, name) in [
            ("app.js", "./parts/api.js", "phalanx/parts/api.js"),
            ("parts/api.js", "./token.js", "phalanx/parts/token.js"),
            ("pages/node.js", "../vendor/preact.js", "phalanx/vendor/preact.js"),
        ] {
            assert_eq!(rewrite_imports(module, &import(path)), import(name));
        }
    }

    #[test]
    fn page_is_self_contained_and_escapes_responses() {
        let page = page(&json!({"time": 1, "answers": {"a": "</script><script>alert(1)</script>"}}));
        assert!(
            !page.contains("alert(1)</script>") && page.contains("\\u003c/script>\\u003cscript>alert(1)")
        );
        assert!(page.ends_with("</html>\n"));
        for outside in ["src=", "href=\"style", "href=\"icon", "http:", "https:", "@import", "url("] {
            assert!(!page.contains(outside), "{outside} is in the page");
        }
        let (_, map) = page.split_once("\"importmap\">").unwrap();
        let map: Value = serde_json::from_str(map.split_once("</script>").unwrap().0).unwrap();
        let imports = map["imports"].as_object().unwrap();
        for (name, module) in imports {
            // Every import of every module must be in the import map.
            let module = module.as_str().unwrap();
            for named in module.split("from%20%22").skip(1) {
                let named = named.split_once("%22").unwrap().0.replace("%2F", "/");
                assert!(imports.contains_key(&named), "{name} imports {named}");
            }
        }
    }
}
