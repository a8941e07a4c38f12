//! Tests every operation against every role, on one real node.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use phalanx::OperatorRole::{Admin, Logs, Read, Run};
use phalanx::{Config, Control, JobHandler, Nothing, Permissions, Secret, TaskContext, job_class};
use phalanx::{Copies, DataServer, ReplicaStoreConfig, SystemWallClock, TransferError, WallClock};
use phalanx_drivers::process::{self, Policy, Process, Programs, Supervisor};
use serde_json::{Value, json};

use super::{Context, Entry, UNROUTED, operations};
use crate::forms::{ApiError, Code, TaskName, code_of, shown};
use crate::{Door, Visitor};

/// The operations by the roles that may invoke them (`+`) or are denied (`-`). The columns are `read`, `logs`, `run`
/// for an unrelated class, `run` for `process` and `docker`, `run` for all classes, and `admin`.
const ACCESS: &[(&str, &str)] = &[
    (
        "++++++",
        "get_status get_discovery list_findings get_state check_state list_nodes describe_node
         get_node_progress wait_for_node list_jobs describe_job get_job_update show_job get_job_history
         diff_job list_services get_service list_prometheus_targets list_tasks describe_task
         explain_placement list_batch_cache list_batches describe_batch wait_batch get_batch_timeline list_schedules
         describe_schedule list_data get_data_set_health list_orphaned_sets list_topics list_topic_rules
         list_mqtt_clients describe_mqtt_client list_mqtt_accounts list_mqtt_revocations get_identity
         list_secrets refresh_records get_state_metrics list_state_losses check_job_secrets
         get_usage list_quotas wait_for_job get_notifications renew_login list_expiring_logins get_overdue_backup
         list_schedules_with_lost_files list_batch_items get_resources list_storage_workers",
    ),
    ("-+-+++", "list_batch_results get_batch_logs get_batch_live_output"),
    ("--++++", "clear_batch_cache"),
    (
        "---+++",
        "apply_job scale_job stop_job start_job restart_job roll_back_job stop_task kill_task run_task
         signal_task write_task_input submit_batch add_batch_items close_batch retry_batch pause_batch
         resume_batch cancel_batch apply_schedule run_schedule pause_schedule resume_schedule list_containers
         get_container_stats run_container exec_in_container list_images pull_image write_job remove_job
         remove_batch remove_schedule remove_container cancel_batch_items retry_batch_items set_batch
         show_batch show_schedule",
    ),
    (
        "----++",
        "list_object_versions create_data_set move_data_set scrub_data acknowledge_lost_index adopt_data_set
         accept_data_loss publish_message list_retained_messages list_keys get_key put_key list_modules
         switch_module roll_back_module call_module export_retained stage_retained import_retained
         remove_objects remove_data_set remove_key remove_module",
    ),
    (
        "-----+",
        "join_cluster leave_cluster broadcast create_state make_state_strict keep_state recover_state
         merge_state list_state_conflicts clear_state_conflicts save_snapshot read_snapshot stage_snapshot
         restore_snapshot ready_node standby_node label_node forget_node drain_node stop_node allow_topics
         revoke_topics kick_mqtt_client show_mqtt_password show_mqtt_user_password import_mqtt_accounts
         import_topic_rules revoke_mqtt reinstate_mqtt invite_operator invite_worker invite_workers
         list_certificates revoke_access create_token list_tokens revoke_token list_audit_entries put_secret
         write_mqtt_accounts write_topic_rules remove_control_node remove_mqtt_account remove_secret
         set_quota remove_quota store_on_node assign_user test_notifications set_renewal limit_login
         record_backup report_ended_worker",
    ),
];

/// The operations whose response can contain [`SECRET`], with the roles that see it.
const VISIBILITY: &[(&str, &str)] =
    &[("---+++", "describe_job show_job get_job_history diff_job"), ("-+-+++", "describe_task")];

/// The program of the job `web`, and a log line of the container.
const SECRET: &str = "hunter2";

job_class! { struct Container = "docker", version 1 { task: () => () } }

impl JobHandler<Container> for Container {
    async fn task(&self, cx: TaskContext<Container>, (): ()) -> Result<(), Nothing> {
        cx.log(SECRET).await;
        Ok(())
    }
}

/// A node with two ended tasks, and with a job, a batch, a schedule and a data set that are all named `web`.
struct Fixture {
    roles: [Context; 6],
    program: String,
    container: String,
    _directory: tempfile::TempDir,
}

impl Fixture {
    async fn start() -> Self {
        test_kit::start_watchdog();
        test_kit::raise_open_file_limit();
        let builder = Control::builder("media", Secret::random()).id("c1").listen("127.0.0.1:0");
        let directory = tempfile::tempdir().unwrap();
        // With this supervisor, every program fails at once.
        let policy = Policy::new(directory.path().join("logs"), Supervisor::Program("/bin/false".into()));
        let builder = builder.job::<Process>(
            Programs::new(policy.allow_program("true").allow_root(directory.path())).unwrap(),
        );
        let config = ReplicaStoreConfig { cluster: "media".to_owned(), bytes_max: 1 << 30 };
        let data = DataServer::open(directory.path().join("data"), config, || SystemWallClock.unix_ms());
        let builder = builder.job::<Copies>(data.unwrap()).job::<Container>(Container);
        let control = builder.config(Config::local()).start().await.unwrap();
        control.wait_ready().await.unwrap();
        let worker = control.worker(control.id());
        let program = worker.start::<Process>(process::Run::new("true")).await.unwrap();
        let container = worker.start::<Container>(()).await.unwrap();
        let _ = (program.output().await, container.output().await);
        let (door, all) = (Door::new(&control), Permissions::new);
        let only = |classes: &str| Permissions::for_classes(Run, classes.split(' ')).unwrap();
        let roles = [all(Read), all(Logs), only("other"), only("process docker"), all(Run), all(Admin)];
        let fixture = Self {
            roles: roles.map(|it| door.context(&Visitor::new("anna", it))),
            program: shown(control.id(), program.id()),
            container: shown(control.id(), container.id()),
            _directory: directory,
        };
        for name in ["apply_job", "submit_batch", "apply_schedule", "create_data_set"] {
            fixture.invoke(&fixture.roles[5], entry(name)).await.unwrap();
        }
        fixture
    }

    /// Invokes an operation with valid values for its required parameters.
    async fn invoke(&self, cx: &Context, entry: &Entry) -> Result<Value, ApiError> {
        let mut parameters = match entry.spec.name {
            "submit_batch" => json!({"name": "web", "command": ["true"], "items": [["1"]]}),
            "apply_schedule" => json!({"name": "web", "command": ["true"], "every": "24h"}),
            "cancel_batch_items" | "retry_batch_items" => json!({"item": [1]}),
            "limit_login" => json!({"key": vec![0; 32], "lifetime": "1d"}),
            "record_backup" => json!({"max_age": "8d"}),
            "set_batch" => json!({"priority": 1}),
            "add_batch_items" => json!({"items": [["2"]]}),
            "list_object_versions" => json!({"name": "web/a"}),
            "create_data_set" => json!({"replicas": 1}),
            "describe_task" | "exec_in_container" => json!({"task": self.container}),
            "move_data_set" => json!({"allow": "c1"}),
            "run_task" => json!({"node": "c1"}),
            "ready_node" | "standby_node" | "label_node" | "describe_node" | "get_node_progress"
            | "drain_node" | "stop_node" => json!({"name": "c1"}),
            "allow_topics" | "revoke_topics" => json!({"filter": "a"}),
            _ => json!({}),
        };
        let schema = (entry.schemas.request)(&mut schemars::SchemaGenerator::default());
        for key in schema.get("required").and_then(Value::as_array).into_iter().flatten() {
            let key = key.as_str().unwrap();
            parameters.as_object_mut().unwrap().entry(key).or_insert(match key {
                "address" | "accounts" | "rules" => json!([]),
                "class" => json!("process"),
                "command" => json!(["true"]),
                "item" | "to" => json!(1),
                "node" => json!("c1"),
                "place" => json!("web/a"),
                "role" => json!("read"),
                "signal" => json!("HUP"),
                "task" => json!(self.program),
                _ => json!("web"),
            });
        }
        assert!(entry.spec.subject.is_none_or(|key| parameters[key].is_string()), "{:?}", entry.spec);
        let job =
            |program| format!("name = 'web'\ncount = 1\nwhere = 'absent'\n[process]\nprogram = '{program}'");
        let body = match entry.spec.name {
            "apply_job" => job(SECRET),
            "diff_job" => job("other"),
            "import_topic_rules" => "user a\ntopic read a".to_owned(),
            "import_mqtt_accounts" => format!("a:$6${}${}==", "A".repeat(16), "A".repeat(86)),
            _ => "a".to_owned(),
        };
        entry.invoke(cx.clone().with_body(body.into()), parameters).await
    }

    /// Returns the row of an operation, in which `+` marks the roles whose result passes `test`.
    async fn row(&self, entry: &Entry, test: fn(&Result<Value, ApiError>) -> bool) -> String {
        let mut row = String::new();
        for cx in &self.roles {
            row.push(if test(&self.invoke(cx, entry).await) { '+' } else { '-' });
        }
        row
    }
}

fn entry(name: &str) -> &'static Entry {
    operations().chain(UNROUTED).find(|entry| entry.spec.name == name).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_admits_only_its_roles() {
    let (fixture, mut wrong) = (Fixture::start().await, Vec::new());
    let mut entries: Vec<_> = operations().chain(UNROUTED).collect();
    // A wait follows the change that ends it, and whatever destroys the fixture comes last.
    let late = ["wait_batch", "remove_", "standby_node", "drain_node", "stop_node"];
    entries.sort_by_key(|entry| late.iter().position(|prefix| entry.spec.name.starts_with(prefix)));
    for entry in entries {
        let name = entry.spec.name;
        let expected = ACCESS.iter().find(|(_, names)| names.split_whitespace().any(|it| it == name));
        let row = fixture.row(entry, |it| !it.as_ref().is_err_and(|error| error.code == Code::Denied)).await;
        if expected.is_none_or(|(expected, _)| row != *expected) {
            wrong.push(format!("{row} {name}"));
        }
    }
    assert!(wrong.is_empty(), "these rows are missing from `ACCESS`, or differ:\n{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_omit_what_a_role_may_not_read() {
    let fixture = Fixture::start().await;
    for (expected, names) in VISIBILITY {
        for name in names.split_whitespace() {
            assert_eq!(
                fixture.row(entry(name), |it| format!("{it:?}").contains(SECRET)).await,
                *expected,
                "{name}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_on_a_task_need_its_owner() {
    let mut fixture = Fixture::start().await;
    let control = fixture.roles[0].service().unwrap().control().unwrap().clone();
    control.certificates().enforce_ownership(true).await.unwrap();
    let ben = Door::new(&control).context(&Visitor::new("ben", Permissions::new(Run)));
    let worker = ben.calls().await.unwrap().worker(control.id());
    fixture.program =
        shown(control.id(), worker.start::<Process>(process::Run::new("true")).await.unwrap().id());
    fixture.container = shown(control.id(), worker.start::<Container>(()).await.unwrap().id());
    let names = ["stop_task", "kill_task", "signal_task", "write_task_input", "exec_in_container"];
    for entry in operations().filter(|entry| names.contains(&entry.spec.name)) {
        let row = fixture.row(entry, |it| !it.as_ref().is_err_and(|error| error.code == Code::Denied)).await;
        assert_eq!(row, "-----+", "{}", entry.spec.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_need_the_class_of_their_task() {
    let fixture = Fixture::start().await;
    let (node, task) = fixture.container.parse::<TaskName>().unwrap().whole().unwrap();
    for (cx, expected) in fixture.roles.iter().zip("---+++".chars()) {
        let task = cx.calls().await.unwrap().worker(&node).task::<Container>(&task).await.unwrap();
        for error in [task.send_bytes("a").await.err(), task.fetch("").await.err()] {
            let is_denied =
                matches!(&error, Some(TransferError::Refused(why)) if code_of(why) == Code::Denied);
            assert_eq!(is_denied, expected == '-', "{error:?}");
        }
    }
}
