//! Joins a server's waits with the nodes' sessions into a tree. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use quorumsql_monitor::locks::{Activity, Backend, MAX_WAITS, ServerWaits};

use super::sessions::{Holder, Holders};
use super::{Connection, Gap, LockTree, Origin, State, guess};

/// The most blockers at the top of a tree.
const MAX_ROOTS: usize = 200;
/// The most different waiting statements for which a blocker is guessed.
const MAX_GUESSES: usize = 20;

/// A session counts as a connection's client if it has held the connection for this long. A newer
/// one may have got the connection after the server's answer.
const MIN_HELD: Duration = Duration::from_millis(500);

/// The waiters of each blocker.
type Edges = BTreeMap<u64, Vec<u64>>;

/// `earlier` is the tree of the previous reading.
pub(super) fn build(
    server: &ServerWaits,
    holders: &Holders,
    earlier: Option<&LockTree>,
) -> LockTree {
    let mut sessions = HashMap::from_iter(holders.sessions.iter().map(|one| (one.backend_id, one)));
    let of_nodes: HashSet<_> = sessions.keys().copied().collect();
    sessions.retain(|_, session| session.held >= MIN_HELD);
    let backends: HashMap<_, _> = server.backends.iter().map(|one| (one.id, one)).collect();
    let kinds: HashMap<_, _> = server.waits.iter().map(|one| (one.id, one.kind)).collect();
    let mut edges = Edges::new();
    for wait in &server.waits {
        for blocker in &wait.blockers {
            edges.entry(*blocker).or_default().push(wait.id);
        }
    }
    let named: HashSet<_> = edges.keys().copied().collect();
    let guessed = guesses(server, &sessions);
    for (waiter, blocker) in &guessed {
        edges.entry(*blocker).or_default().push(*waiter);
    }

    // The top has the blockers that wait for nobody, and then the waiters without a known blocker.
    // What is left after those waits in a circle.
    let roots = edges.keys().filter(|id| !kinds.contains_key(id));
    let mut roots = Vec::from_iter(roots.take(MAX_WAITS).copied());
    roots.sort_by_key(|id| Reverse(edges[id].len()));
    roots.truncate(MAX_ROOTS);
    let count = |id: &u64| descend(*id, &edges, &mut HashSet::new()).len() - 1;
    let blocks: HashMap<_, _> = roots.iter().map(|id| (*id, count(id))).collect();
    roots.sort_by_key(|id| (!named.contains(id), Reverse(blocks[id])));
    let (unexplained, others): (Vec<_>, Vec<_>) =
        (server.waits.iter()).partition(|wait| wait.blockers.is_empty());
    let waiters = unexplained.into_iter().chain(others).map(|wait| wait.id);

    let earlier = earlier.iter().flat_map(|tree| &tree.connections);
    let was_sessionless: HashSet<_> = earlier
        .filter(|connection| connection.session.is_none())
        .map(|connection| connection.backend_id)
        .collect();
    let mut placed = HashSet::new();
    let mut connections = Vec::new();
    for top in roots.iter().copied().chain(waiters) {
        for Place { id, parent, depth } in descend(top, &edges, &mut placed) {
            // A session may have given its connection back just after the server's answer, so one
            // reading does not prove that a client has come through no node.
            let is_direct =
                holders.is_complete && !of_nodes.contains(&id) && was_sessionless.contains(&id);
            let mut connection = describe(sessions.get(&id), backends.get(&id), is_direct);
            if let Some(kind) = kinds.get(&id) {
                connection.state = State::Waiting;
                connection.waits_for = Some(kind.as_str().into());
            }
            let is_guessed_root = blocks.contains_key(&id) && !named.contains(&id);
            connections.push(Connection {
                backend_id: id,
                blocked_by: parent,
                depth,
                blocks: blocks.get(&id).copied().unwrap_or(0),
                is_guess: is_guessed_root || guessed.contains_key(&id),
                ..connection
            });
        }
    }
    LockTree {
        connections,
        gap: server.gap.clone().map(Gap::from),
        is_cut: server.waits.len() >= MAX_WAITS,
    }
}

impl From<quorumsql_monitor::locks::Gap> for Gap {
    fn from(gap: quorumsql_monitor::locks::Gap) -> Self {
        Self {
            problem: gap.problem,
            remedy: gap.remedy,
        }
    }
}

/// A guessed blocker for each waiter that lacks one, but only if the server cannot name any.
fn guesses(server: &ServerWaits, sessions: &HashMap<u64, &Holder>) -> BTreeMap<u64, u64> {
    let mut guessed = BTreeMap::new();
    if server.gap.is_none() {
        return guessed;
    }
    let waiting: HashSet<_> = server.waits.iter().map(|wait| wait.id).collect();
    let (waiters, suspects): (Vec<&Holder>, Vec<&Holder>) =
        (sessions.values()).partition(|session| waiting.contains(&session.backend_id));
    let is_ddl_waiting = waiters.into_iter().any(guess::is_ddl);
    // The oldest wait comes first, and decides for all waiters with the same statement.
    let mut by_statement = HashMap::new();
    for wait in server.waits.iter().filter(|wait| wait.blockers.is_empty()) {
        let Some(waiter) = sessions.get(&wait.id) else {
            continue;
        };
        if by_statement.len() < MAX_GUESSES {
            by_statement
                .entry(&waiter.statement)
                .or_insert_with(|| guess::blocker(waiter, wait.kind, is_ddl_waiting, &suspects));
        }
        if let Some(Some(blocker)) = by_statement.get(&waiter.statement) {
            guessed.insert(wait.id, blocker.backend_id);
        }
    }
    guessed
}

/// A connection's place in the tree.
struct Place {
    id: u64,
    parent: Option<u64>,
    depth: usize,
}

/// `top` and everything that waits for it and is not `placed` yet, each connection followed by its
/// waiters. A waiter stands as close to the top as it can, so a queue for one lock is flat.
fn descend(top: u64, edges: &Edges, placed: &mut HashSet<u64>) -> Vec<Place> {
    if !placed.insert(top) {
        return Vec::new();
    }
    let mut children = HashMap::<u64, Vec<u64>>::new();
    let mut queue = VecDeque::from([top]);
    while let Some(blocker) = queue.pop_front() {
        for waiter in edges.get(&blocker).into_iter().flatten() {
            if placed.insert(*waiter) {
                children.entry(blocker).or_default().push(*waiter);
                queue.push_back(*waiter);
            }
        }
    }
    let mut places = Vec::new();
    let mut stack = vec![Place {
        id: top,
        parent: None,
        depth: 0,
    }];
    while let Some(place) = stack.pop() {
        let below = children.remove(&place.id).unwrap_or_default();
        stack.extend(below.into_iter().rev().map(|id| Place {
            id,
            parent: Some(place.id),
            depth: place.depth + 1,
        }));
        places.push(place);
    }
    places
}

/// A connection's client and state, by its session or else by the server's description.
fn describe(session: Option<&&Holder>, backend: Option<&&Backend>, is_direct: bool) -> Connection {
    let backend = backend.map_or_else(Backend::default, |backend| Backend::clone(backend));
    let millis = |time: Duration| time.as_millis() as u64;
    if let Some(session) = session {
        let state = match (session.is_idle, session.in_transaction) {
            _ if backend.activity == Activity::Committing => State::Committing,
            (true, true) => State::IdleInTransaction,
            (true, false) => State::Idle,
            (false, _) => State::Running,
        };
        return Connection {
            origin: Origin::Node,
            session: Some((session.node.clone(), session.id)),
            user: session.user.clone(),
            client: session.client.clone(),
            application: session.application.clone(),
            state,
            statement: session.statement.clone(),
            time_ms: Some(millis(session.time)),
            busy_ms: Some(millis(session.busy.unwrap_or(session.held))),
            ..Connection::default()
        };
    }
    let state = match backend.activity {
        Activity::Idle => State::Idle,
        Activity::Running => State::Running,
        Activity::Committing => State::Committing,
        Activity::Unknown | Activity::Internal(_) => State::Unknown,
    };
    let (origin, application) = match backend.activity {
        Activity::Internal(name) => (Origin::Server, name),
        _ if is_direct => (Origin::Direct, backend.application),
        _ => (Origin::Unknown, backend.application),
    };
    Connection {
        origin,
        user: backend.user,
        client: backend.client,
        application,
        state,
        busy_ms: backend.age.map(millis),
        ..Connection::default()
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_monitor::locks::{LockKind, Wait};

    use super::*;

    fn waits(pairs: impl IntoIterator<Item = (u64, Vec<u64>)>) -> ServerWaits {
        let wait = |(id, blockers)| Wait {
            id,
            kind: LockKind::Row,
            blockers,
        };
        ServerWaits {
            waits: pairs.into_iter().map(wait).collect(),
            ..ServerWaits::default()
        }
    }

    #[test]
    fn every_connection_is_listed_once_below_its_worst_blocker() {
        let server = waits([
            (2, vec![1, 9]),
            (3, vec![2]),
            (4, vec![9, 2]),
            (5, vec![9]),
            // A deadlock that the server has not broken yet.
            (6, vec![7]),
            (7, vec![6]),
            (8, vec![]),
        ]);
        let tree = build(&server, &Holders::default(), None);
        let line = |one: &Connection| {
            format!("{}{}:{}", ">".repeat(one.depth), one.backend_id, one.blocks)
        };
        assert_eq!(
            Vec::from_iter(tree.connections.iter().map(line)).join(" "),
            "9:4 >2:0 >>3:0 >4:0 >5:0 1:3 8:0 6:0 >7:0"
        );
    }

    #[test]
    fn a_client_is_direct_only_if_all_nodes_have_denied_it_twice() {
        let server = waits([(2, vec![1])]);
        let complete = Holders {
            is_complete: true,
            ..Holders::default()
        };
        let first = build(&server, &complete, None);
        let origin = |holders| build(&server, holders, Some(&first)).connections[0].origin;
        assert_eq!(first.connections[0].origin, Origin::Unknown);
        assert_eq!(origin(&complete), Origin::Direct);
        assert_eq!(origin(&Holders::default()), Origin::Unknown);
    }

    #[test]
    fn the_longest_chain_needs_no_recursion() {
        let chain = waits((1..=MAX_WAITS as u64).map(|id| (id, vec![id - 1])));
        let tree = build(&chain, &Holders::default(), None);
        assert!(tree.is_cut);
        assert_eq!(tree.connections[0].blocks, MAX_WAITS);
    }
}
