//! Attaches the GPUs that the worker has reserved for a container.

use std::fs::{self, File};
use std::path::Path;

use bollard::models::{ContainerCreateBody, DeviceMapping, DeviceRequest};

const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";
const VISIBLE_TO_ROCM: &str = "ROCR_VISIBLE_DEVICES";

/// Returns the IDs of the GPUs among the variables of a reservation. Never pass a caller's variables.
pub(super) fn reserved(variables: &[(String, String)]) -> Vec<String> {
    let lists = variables.iter().filter(|(name, _)| name == VISIBLE);
    lists.flat_map(|(_, ids)| ids.split_terminator(',')).map(str::to_owned).collect()
}

/// Adds the GPUs `ids` to a request. `dev` is the machine's directory of device files.
pub(super) fn attach(body: &mut ContainerCreateBody, ids: &[String], dev: &Path, is_podman: bool) {
    if ids.is_empty() {
        return;
    }
    let (host, environment) = (body.host_config.get_or_insert_default(), body.env.get_or_insert_default());
    let mut set = |name: &str, value: String| {
        environment.retain(|entry| entry.split('=').next() != Some(name));
        environment.push(format!("{name}={value}"));
    };
    if dev.join("kfd").exists() && !dev.join("nvidiactl").exists() {
        // ROCm numbers the devices that it can open, so the IDs hold if the container has those of the worker.
        host.devices = Some(rocm_devices(dev));
        std::env::var(VISIBLE_TO_ROCM).into_iter().for_each(|value| set(VISIBLE_TO_ROCM, value));
        return;
    }
    if is_podman {
        // Podman ignores device requests, but accepts the names of the Container Device Interface.
        let device =
            |id| DeviceMapping { path_on_host: Some(format!("nvidia.com/gpu={id}")), ..Default::default() };
        host.devices = Some(ids.iter().map(device).collect());
    } else {
        let (device_ids, capabilities) = (Some(ids.to_vec()), Some(vec![vec!["gpu".to_owned()]]));
        host.device_requests = Some(vec![DeviceRequest { device_ids, capabilities, ..Default::default() }]);
    }
    // CUDA numbers the devices in a container from 0. A privileged container has all of the machine's.
    if host.privileged != Some(true) {
        set(VISIBLE, (0..ids.len()).map(|index| index.to_string()).collect::<Vec<_>>().join(","));
    }
}

fn rocm_devices(dev: &Path) -> Vec<DeviceMapping> {
    let files = fs::read_dir(dev.join("dri")).into_iter().flatten().flatten();
    let paths =
        files.filter(|it| it.file_name().as_encoded_bytes().starts_with(b"renderD")).map(|it| it.path());
    let usable = paths.filter(|path| File::options().read(true).write(true).open(path).is_ok());
    let mapping = |path: Option<String>| DeviceMapping {
        path_on_host: path.clone(),
        path_in_container: path,
        cgroup_permissions: Some("rw".to_owned()),
    };
    usable.chain([dev.join("kfd")]).map(|path| mapping(path.to_str().map(str::to_owned))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podman_gets_device_names_and_rocm_gets_device_files() {
        let dev = tempfile::tempdir().unwrap();
        let devices = |is_podman| -> Vec<String> {
            let mut body = ContainerCreateBody::default();
            attach(&mut body, &["3".to_owned()], dev.path(), is_podman);
            body.host_config.unwrap().devices.unwrap().into_iter().filter_map(|it| it.path_on_host).collect()
        };
        assert_eq!(devices(true), ["nvidia.com/gpu=3"]);
        fs::create_dir(dev.path().join("dri")).unwrap();
        let files = ["dri/renderD128", "kfd", "dri/card0"].map(|it| format!("{}/{it}", dev.path().display()));
        files.iter().for_each(|path| fs::write(path, "").unwrap());
        assert_eq!(devices(false), files[..2]);
    }
}
