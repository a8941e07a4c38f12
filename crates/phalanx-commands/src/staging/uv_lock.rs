//! The parts of a `uv.lock` that `uv export` omits: the extras to choose from, and the indexes of packages.

use toml::Value;

fn elements<'a>(table: Option<&'a Value>, key: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    table.and_then(|table| table.get(key)?.as_array()).into_iter().flatten()
}

fn text<'a>(table: &'a Value, key: &str) -> Option<&'a str> {
    table.get(key)?.as_str()
}

/// Returns each extra of the lock's own project, with the requirements that it adds.
pub(super) fn extras(lock: &Value) -> Vec<(&str, Vec<String>)> {
    let is_project = |package: &&Value| {
        let source = package.get("source");
        source.and_then(|source| text(source, "editable").or(text(source, "virtual"))) == Some(".")
    };
    let optional =
        elements(Some(lock), "package").find(is_project).and_then(|it| it.get("optional-dependencies"));

    // A dependency has a version only if the lock has several, as with conflicting extras.
    let requirement = |dependency: &Value| {
        let version = text(dependency, "version").map(|it| format!("=={it}")).unwrap_or_default();
        let marker = text(dependency, "marker").map(|it| format!(" ; {it}")).unwrap_or_default();
        Some(format!("{}{version}{marker}", text(dependency, "name")?))
    };
    let names = optional.and_then(Value::as_table).into_iter().flat_map(|table| table.keys());
    names.map(|name| (name.as_str(), elements(optional, name).filter_map(requirement).collect())).collect()
}

/// Returns the index page of each package in `pins` that comes from a further index of the `project`. The default index
/// stays the worker's choice, because the client's may be a mirror that workers cannot reach.
pub(super) fn index_pages(lock: &Value, project: &Value, pins: &str) -> Vec<String> {
    let declared = elements(project.get("tool").and_then(|tool| tool.get("uv")), "index");
    let further = declared.filter(|index| index.get("default").and_then(Value::as_bool) != Some(true));
    let further = Vec::from_iter(further.filter_map(|index| text(index, "url")).map(without_credentials));

    let page = |package: &Value| {
        let index = without_credentials(text(package.get("source")?, "registry")?);
        let name = text(package, "name")?;
        let pin = format!("{name}=={}", text(package, "version")?);
        let is_pinned = pins.lines().any(|line| line.split(' ').next() == Some(&pin));
        (is_pinned && index.starts_with("http") && further.contains(&index))
            .then(|| format!("{index}/{name}/"))
    };
    elements(Some(lock), "package").filter_map(page).collect()
}

/// Also removes a trailing slash. Requirements are stored in plain text, so a worker needs its own credentials.
fn without_credentials(url: &str) -> String {
    let url = url.trim_end_matches('/');
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };

    let authority = rest.split('/').next().unwrap_or(rest);
    format!("{scheme}://{}", &rest[authority.rfind('@').map_or(0, |at| at + 1)..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK: &str = r#"
        package = [
            { name = "a", version = "1", source.registry = "https://mirror/simple" },
            { name = "b", version = "2+cpu", source.registry = "https://ada:secret@builds/cpu/" },
            { name = "b", version = "2+gpu", source.registry = "https://builds/gpu" },
            { name = "study", source.virtual = ".", optional-dependencies.cpu = [{ name = "b", version = "2+cpu" }] },
        ]"#;

    const PROJECT: &str = r#"
        tool.uv.index = [
            { url = "https://mirror/simple", default = true },
            { url = "https://ada:secret@builds/cpu" },
            { url = "https://builds/gpu" },
        ]"#;

    #[test]
    fn pinned_packages_of_further_indexes_get_pages_without_credentials() {
        let [lock, project] = [LOCK, PROJECT].map(|text| Value::from(text.parse::<toml::Table>().unwrap()));

        assert_eq!(index_pages(&lock, &project, "a==1 \\\nb==2+cpu \\\n"), ["https://builds/cpu/b/"]);
        assert_eq!(extras(&lock), [("cpu", vec!["b==2+cpu".to_owned()])]);
    }
}
