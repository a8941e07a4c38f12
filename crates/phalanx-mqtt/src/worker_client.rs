//! MQTT clients that run on the cluster's workers. Their client IDs name the worker, and external clients may
//! not use such IDs.

/// The prefix of the client IDs that are reserved for workers.
const ID_PREFIX: &str = "$workers/";

/// The highest client number on a worker. It is limited because each client can make its control node buffer
/// a few megabytes.
const NUMBER_MAX: u32 = 255;

/// Identifies one of a worker's MQTT clients. A worker has one client for publishing and one for each
/// subscriber, so that they do not block each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerClient {
    worker: String,
    number: u32,
}

impl WorkerClient {
    /// The maximum number of MQTT clients per worker.
    pub const COUNT_MAX: usize = NUMBER_MAX as usize + 1;

    /// Identifies client `number` of `worker`. Returns `None` if the number is too high, or the worker's name
    /// is empty or contains a slash.
    #[must_use]
    pub fn new(worker: &str, number: u32) -> Option<Self> {
        let is_valid = !worker.is_empty() && !worker.contains('/') && number <= NUMBER_MAX;
        is_valid.then(|| Self { worker: worker.to_owned(), number })
    }

    /// Parses a client ID. Returns `None` if it is not the ID of a worker's client.
    #[must_use]
    pub fn of(id: &str) -> Option<Self> {
        let (worker, number) = id.strip_prefix(ID_PREFIX)?.split_once('/')?;
        let client = Self::new(worker, number.parse().ok()?)?;
        // Reject non-canonical numbers such as `012` and `+1`.
        (client.id() == id).then_some(client)
    }

    /// Returns whether a client ID is reserved for workers.
    #[must_use]
    pub fn is_reserved(id: &str) -> bool {
        id.starts_with(ID_PREFIX)
    }

    /// Returns the MQTT client ID, such as `$workers/w-7/12`.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{ID_PREFIX}{}/{}", self.worker, self.number)
    }

    /// Returns the name of the worker that the client runs on.
    #[must_use]
    pub fn worker(&self) -> &str {
        &self.worker
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_id_identifies_one_client_of_one_worker() {
        let client = WorkerClient::new("w-7", 12).unwrap();
        assert_eq!((client.id().as_str(), client.worker()), ("$workers/w-7/12", "w-7"));
        assert_eq!(WorkerClient::of(&client.id()), Some(client));
        for id in
            ["w-7", "$workers/w-7", "$workers/w-7/", "$workers/w-7/012", "$workers/w-7/+1", "$workers//1"]
        {
            assert_eq!(WorkerClient::of(id), None, "{id}");
        }
        assert_eq!(WorkerClient::of("$workers/a/b/1"), None);
        assert_eq!(WorkerClient::new("w-7", WorkerClient::COUNT_MAX as u32), None);
    }
}
