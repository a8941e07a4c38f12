//! Parses the `resources` setting of a node.

use std::collections::BTreeMap;
use std::str::FromStr;

use phalanx::Resources;
use phalanx_jobs::internal::Ledger;
use phalanx_operator::forms::resource_entry;

/// The resources in a node's configuration, parsed from a text such as `cores=8,gpu=[0,1],licence=4`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeResources {
    pub(crate) amounts: Resources,
    pub(crate) devices: BTreeMap<String, Vec<String>>,
}

impl NodeResources {
    /// Returns the configured or detected number of cores, rounded up.
    pub(super) fn cores(&self) -> u32 {
        let listed = self.devices.get("cores").map(|ids| ids.len() as f64);
        let configured = listed.or(self.amounts.get("cores"));
        configured.unwrap_or_else(|| phalanx::Environment::detect_cores().get() as f64).ceil() as u32
    }
}

impl FromStr for NodeResources {
    type Err = String;

    fn from_str(mut rest: &str) -> Result<Self, String> {
        let (mut amounts, mut devices) = (String::new(), BTreeMap::new());
        while let Some((before, list)) = rest.split_once('[') {
            let invalid = "write a list of devices as NAME=[ID,ID], such as gpu=[0,1]";
            let (list, after) = list.split_once(']').ok_or(invalid)?;
            let name = before.rsplit(',').next().and_then(|entry| entry.trim().strip_suffix('='));
            let ids = list.split(',').map(str::trim).filter(|_| !list.trim().is_empty());
            let ids: Vec<String> = ids.map(|id| id.trim_matches('"').to_owned()).collect();
            // The count stands in for the list, so that the parser of amounts checks the name.
            amounts += &format!("{before}{},", ids.len());
            devices.insert(name.ok_or(invalid)?.trim().to_owned(), ids);
            rest = after;
        }
        let amounts: Resources = (amounts + rest).parse().map_err(|error| format!("{error}"))?;
        Ledger::with_devices(amounts.clone(), devices.clone()).map_err(|error| error.to_string())?;
        Ok(Self { amounts, devices })
    }
}

/// Converts a TOML table of resources to the text form.
pub(super) fn text_of(table: &toml::Table) -> Result<String, String> {
    let entry = |(name, value): (&String, &toml::Value)| {
        let Some(ids) = value.as_array() else { return resource_entry(name, value) };
        let id = |id: &toml::Value| match id {
            toml::Value::Integer(id) => Ok(id.to_string()),
            toml::Value::String(id) if !id.is_empty() && !id.contains([',', '[', ']']) => Ok(id.clone()),
            _ => Err(format!("resources.{name}: {id} is not a device ID")),
        };
        Ok(format!("{name}=[{}]", ids.iter().map(id).collect::<Result<Vec<_>, _>>()?.join(",")))
    };
    Ok(table.iter().map(entry).collect::<Result<Vec<_>, _>>()?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(table: &str) -> Result<NodeResources, String> {
        text_of(&toml::from_str(table).unwrap())?.parse()
    }

    #[test]
    fn a_table_equals_its_text_form() {
        let table = read("gpu = ['GPU-a', 1]\ncores = 1.5\nmemory = '2GiB'\nusb = []").unwrap();
        assert_eq!("cores=1.5, gpu = [GPU-a, 1], usb=[], memory=2GiB".parse().as_ref(), Ok(&table));
        assert_eq!(table.amounts.to_string(), "cores=1.5,gpu=2,memory=2GiB,usb=0");
        assert_eq!(table.devices["gpu"], ["GPU-a", "1"]);
    }

    #[test]
    fn invalid_resources_are_refused() {
        for table in ["gpu = [0, 0]", "gpu = ['0,1']", "GPU = 1", "cores = -1", "cores = true", "a = '1,b=2'"]
        {
            assert!(read(table).is_err(), "{table}");
        }
        for text in ["gpu=[0", "[0]", "gpu=1[0]", "gpu=[0],gpu=1", "gpu=[0,,1]", "gpu=[0]1"] {
            assert!(text.parse::<NodeResources>().is_err(), "{text}");
        }
    }
}
