//! Tests of a session's liveness detection, frame validation and retirement.

use super::*;
use crate::wire::{Beat, Report, StandDown};
use phalanx_base::{Generation, NodeStatus, RosterVersion};

fn boot(name: &str) -> Boot {
    Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) }
}

fn session(side: Side, now: Instant) -> Session {
    Session::new(now, side, boot("peer"), &boot("w").node, (LinkNumber(1), false), &Config::default())
}

fn heartbeat(fence: u64) -> Frame {
    Message::from(Beat { fence: Fence(fence), roster: RosterVersion(1), standbys: None }).to_frame()
}

#[test]
fn only_messages_with_current_fence_show_liveness() {
    let now = Instant::now();
    let mut session = session(Side::Worker, now);
    assert!(matches!(
        session.admit(now, Lane::Control, &heartbeat(1)),
        Err(Violation::OutOfOrder(Kind::Beat))
    ));
    session.grant(now, Fence(2));
    let later = now + Duration::from_secs(14);
    assert_eq!(session.admit(later, Lane::Control, &heartbeat(1)), Ok(Admitted::Stale(Kind::Beat)));
    assert!(matches!(session.admit(later, Lane::Control, &heartbeat(2)), Ok(Admitted::Message(_))));
    let timeout_at = later + Duration::from_secs(15);
    assert_eq!(session.handle_timeout(timeout_at - Duration::from_millis(1)), Some(SessionTimeout::Beat));
    assert_eq!(session.handle_timeout(timeout_at), Some(SessionTimeout::Lost));
}

#[test]
fn worker_reports_on_heartbeat_or_after_timeout() {
    let mut now = Instant::now();
    let interval = Config::default().beat_interval;
    let mut control = session(Side::Control, now);
    let mut worker = session(Side::Worker, now);
    control.grant(now, Fence(1));
    worker.grant(now, Fence(1));
    let report = Message::from(Report { fence: Fence(1), status: NodeStatus::Ready, tasks: 0, labels: None });
    let mut reports = 0;
    for _ in 0..10 {
        now = control.poll_timeout().unwrap();
        reports += usize::from(worker.handle_timeout(now) == Some(SessionTimeout::Beat));
        assert_eq!(control.handle_timeout(now), Some(SessionTimeout::Beat));
        for _ in 0..2 {
            worker.admit(now, Lane::Control, &heartbeat(1)).unwrap();
            reports += usize::from(worker.handle_timeout(now) == Some(SessionTimeout::Beat));
        }
        control.admit(now, Lane::Control, &report.to_frame()).unwrap();
    }
    assert!((9..=10).contains(&reports), "expected one report per pair of heartbeats, got {reports}");
    now = worker.poll_timeout().unwrap();
    assert_eq!(
        worker.handle_timeout(now),
        Some(SessionTimeout::Beat),
        "the worker should report without a heartbeat"
    );
    assert_eq!(worker.poll_timeout(), Some(now + interval.mul_f64(UNPROMPTED_REPORT_FACTOR)));
}

#[test]
fn heartbeats_keep_their_phase_and_missed_ones_are_skipped() {
    let now = Instant::now();
    let interval = Config::default().beat_interval;
    let mut control = session(Side::Control, now);
    control.grant(now, Fence(1));
    let due = control.poll_timeout().unwrap();
    assert_eq!(control.handle_timeout(due + interval / 10), Some(SessionTimeout::Beat));
    assert_eq!(control.poll_timeout(), Some(due + interval), "a slightly late heartbeat keeps the phase");
    let late = due + interval.mul_f64(2.5);
    control.last_seen_at = late;
    assert_eq!(control.handle_timeout(late), Some(SessionTimeout::Beat));
    assert_eq!(control.handle_timeout(late), None);
    assert_eq!(control.poll_timeout(), Some(late + interval));
}

#[test]
fn wrong_direction_lane_or_kind_is_rejected() {
    let now = Instant::now();
    let mut control = session(Side::Control, now);
    control.grant(now, Fence(1));
    assert_eq!(control.admit(now, Lane::Control, &heartbeat(1)), Err(Violation::NotPermitted(Kind::Beat)));
    let report = Message::from(Report { fence: Fence(1), status: NodeStatus::Ready, tasks: 0, labels: None });
    let wrong_lane = control.admit(now, Lane::Event, &report.to_frame());
    assert_eq!(wrong_lane, Err(Violation::WrongLane(Kind::Report, Lane::Event)));
    let unknown = control.admit(now, Lane::Control, &Frame { kind: 99, body: bytes::Bytes::new() });
    assert_eq!(unknown, Err(Violation::Decode(DecodeError::UnknownKind(99))));
}

#[test]
fn retired_session_ends_after_linger_time() {
    let now = Instant::now();
    let mut session = session(Side::Control, now);
    session.grant(now, Fence(1));
    session.retire(now);
    let stand_down = Message::from(StandDown { fence: Fence(1) }).to_frame();
    assert_eq!(session.admit(now, Lane::Control, &stand_down), Ok(Admitted::Stale(Kind::StandDown)));
    assert_eq!(session.handle_timeout(now + LINGER - Duration::from_millis(1)), None);
    assert_eq!(session.handle_timeout(now + LINGER), Some(SessionTimeout::Ended));
}

#[test]
fn link_acknowledgements_show_liveness() {
    let mut now = Instant::now();
    let mut control = session(Side::Control, now);
    let mut worker = session(Side::Worker, now);
    for session in [&mut control, &mut worker] {
        session.set_wire(ACKNOWLEDGED_SINCE);
        session.handle_acknowledged(now, 0);
        session.grant(now, Fence(1));
    }
    for count in 1..100 {
        now = control.poll_timeout().unwrap();
        assert_eq!(control.handle_timeout(now), Some(SessionTimeout::Beat));
        control.handle_acknowledged(now, count);
        worker.admit(now, Lane::Control, &heartbeat(1)).unwrap();
        assert_eq!(worker.handle_timeout(now), None, "the link's acknowledgement replaces the report");
    }
    let last_seen_at = now;
    while control.handle_timeout(now) != Some(SessionTimeout::Lost) {
        control.handle_acknowledged(now, 99);
        now = control.poll_timeout().unwrap();
    }
    assert_eq!(now, last_seen_at + Config::default().silence_max);
}

#[test]
fn acknowledgements_are_ignored_on_shared_or_older_links() {
    let now = Instant::now();
    for (is_shared, wire) in [(true, ACKNOWLEDGED_SINCE), (false, ACKNOWLEDGED_SINCE - 1)] {
        let link = (LinkNumber(1), is_shared);
        let mut control =
            Session::new(now, Side::Control, boot("peer"), &boot("w").node, link, &Config::default());
        control.set_wire(wire);
        control.grant(now, Fence(1));
        for count in 0..3 {
            control.handle_acknowledged(now + Duration::from_secs(14), count);
        }
        assert!(!control.is_acknowledged());
        assert_eq!(control.handle_timeout(now + Duration::from_secs(15)), Some(SessionTimeout::Lost));
    }
}
