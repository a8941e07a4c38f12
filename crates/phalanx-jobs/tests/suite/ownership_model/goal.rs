//! Checks liveness: from every reachable state, a state in which the acting owner serves the worker must be
//! reachable without further faults.
//!
//! The checker's own `eventually` does not detect cycles, and would also need a fairness assumption. This
//! module therefore explores the whole graph: forwards to find all states, then backwards from the goal
//! states along the steps that are not faults.

#![expect(clippy::disallowed_types, reason = "the map is only used for lookups and never iterated")]

use std::collections::HashMap;
use std::collections::hash_map::{DefaultHasher, Entry};
use std::hash::{Hash, Hasher};

use stateright::Model;

use crate::ownership_model::model::{Action, Ownership};
use crate::ownership_model::network::Stage;
use crate::ownership_model::rules::Rules;
use crate::ownership_model::world::{Claim, World};

/// The result of the reachability search.
pub(crate) struct Reached {
    pub(crate) states: usize,
    pub(crate) goals: usize,
    /// The number of states from which no goal state is reachable.
    pub(crate) stuck: usize,
    /// The shortest sequence of actions that leads to a stuck state.
    pub(crate) path: Vec<Action>,
}

/// Returns whether the model is in its goal state: the control node that should host the worker serves it,
/// all events are acknowledged, and no other node believes that it is the owner.
fn is_goal(world: &World, rules: &Rules) -> bool {
    let Some(node) = world.actual_acting(rules) else { return true };
    let control = world.control(node);
    let (Claim::Active(fence), Some(link)) = (&control.claim, control.link) else { return false };
    let is_current = world.worker.current_owner() == Some((node, control.boot, link, *fence));
    let session = world.link(link).filter(|link| link.is_alive).and_then(|link| link.session);
    let has_session = session.is_some_and(|session| session.stage == Stage::Granted(*fence));
    let is_alone = world.control(node.other()).fence().is_none();
    is_current && has_session && is_alone && world.worker.acked == rules.events
}

/// Returns whether an action is a fault or a restart. The cluster must reach the goal without restarting a
/// crashed node.
fn is_fault_or_restart(action: Action) -> bool {
    matches!(action, Action::Fault(_) | Action::Restart(_))
}

fn fingerprint(world: &World) -> u64 {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    hasher.finish()
}

/// The graph of all reachable states. As in the checker, a state is identified by its hash.
#[derive(Default)]
struct Graph {
    numbers: HashMap<u64, u32>,
    /// The predecessor and action by which each state was first reached.
    parents: Vec<Option<(u32, Action)>>,
    goals: Vec<u32>,
    /// The transitions that are not faults, each as a pair of target state and source state.
    steps: Vec<(u32, u32)>,
}

impl Graph {
    fn explore(model: &Ownership) -> Self {
        let mut graph = Self::default();
        let mut frontier = Vec::new();
        for world in model.init_states() {
            graph.visit(model, world, None, &mut frontier);
        }
        let mut actions = Vec::new();
        while !frontier.is_empty() {
            for (from, world) in std::mem::take(&mut frontier) {
                model.actions(&world, &mut actions);
                for action in actions.drain(..) {
                    let Some(next) = model.next_state(&world, action) else { continue };
                    let to = graph.visit(model, next, Some((from, action)), &mut frontier);
                    if !is_fault_or_restart(action) {
                        graph.steps.push((to, from));
                    }
                }
            }
        }
        graph
    }

    fn visit(
        &mut self,
        model: &Ownership,
        world: World,
        parent: Option<(u32, Action)>,
        frontier: &mut Vec<(u32, World)>,
    ) -> u32 {
        let next =
            u32::try_from(self.parents.len()).expect("memory should run out before the state numbers do");
        match self.numbers.entry(fingerprint(&world)) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => {
                new.insert(next);
                self.parents.push(parent);
                if is_goal(&world, &model.rules) {
                    self.goals.push(next);
                }
                frontier.push((next, world));
                next
            }
        }
    }

    /// Returns for each state whether it can reach a goal state.
    fn can_reach_goal(&mut self) -> Vec<bool> {
        self.steps.sort_unstable();
        let mut can_reach_goal = vec![false; self.parents.len()];
        let mut frontier = self.goals.clone();
        while let Some(state) = frontier.pop() {
            if std::mem::replace(&mut can_reach_goal[state as usize], true) {
                continue;
            }
            let first = self.steps.partition_point(|(to, _)| *to < state);
            let into = self.steps[first..].iter().take_while(|(to, _)| *to == state);
            frontier.extend(into.map(|(_, from)| *from).filter(|from| !can_reach_goal[*from as usize]));
        }
        can_reach_goal
    }

    fn path_to(&self, mut state: u32) -> Vec<Action> {
        let mut path = Vec::new();
        while let Some((parent, action)) = self.parents[state as usize] {
            path.push(action);
            state = parent;
        }
        path.reverse();
        path
    }
}

/// Explores every state of the model, and finds the states from which no goal state is reachable. In a goal
/// state, the worker is served by the control node that should host it.
pub(crate) fn reach(model: &Ownership) -> Reached {
    let mut graph = Graph::explore(model);
    let reaches_goal = graph.can_reach_goal();
    // States are numbered in breadth-first order, so the first stuck state has the shortest path.
    let first_stuck = reaches_goal
        .iter()
        .position(|reaches_goal| !reaches_goal)
        .and_then(|state| u32::try_from(state).ok());
    Reached {
        states: reaches_goal.len(),
        goals: graph.goals.len(),
        stuck: reaches_goal.iter().filter(|reaches_goal| !**reaches_goal).count(),
        path: first_stuck.map(|state| graph.path_to(state)).unwrap_or_default(),
    }
}
