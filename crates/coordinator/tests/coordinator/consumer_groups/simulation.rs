//! Members of both protocols come, go and crash while topics change, appends fail, responses are lost and the coordinator
//! restarts from a compacted log. No partition may have two owners, a replay must give the same state, and once the faults
//! stop every partition must find its owner.

use std::collections::BTreeSet;

use fastrand::Rng;
use weir_coordinator::*;
use weir_protocol::messages::{ConsumerGroupHeartbeatRequest as Request, ErrorCode};

use super::world::*;

#[derive(Default)]
struct Client {
    is_classic: bool,
    id: String,
    instance_id: Option<String>,
    regex: Option<String>,
    assignor: Option<String>,
    epoch: i32,
    owned: Partitions,
    /// The assignment that the simulated client has received and not yet applied.
    told: Option<Partitions>,
    must_rejoin: bool,
    waits: Option<(Token, Option<Outcome>)>,
}

impl Client {
    fn new(rng: &mut Rng, number: usize) -> Client {
        let is_classic = rng.u8(0..3) == 0;
        Client {
            is_classic,
            id: if is_classic { String::new() } else { format!("m{number}") },
            instance_id: (!is_classic && rng.bool()).then(|| format!("i{}", rng.u8(0..4))),
            regex: rng.bool().then(|| "[tu]".to_owned()),
            assignor: (rng.u8(0..4) == 0).then(|| "range".to_owned()),
            must_rejoin: true,
            ..Client::default()
        }
    }

    fn request(&self, epoch: i32) -> Request {
        Request {
            instance_id: self.instance_id.clone(),
            subscribed_topic_regex: self.regex.clone(),
            server_assignor: self.assignor.clone(),
            ..beat(&self.id, epoch, &self.owned)
        }
    }

    fn act(&mut self, world: &mut World, is_lost: bool) {
        let Some((token, outcome)) = self.waits.take() else { return self.send(world) };
        let Some(reply) = world.replies.remove(&token) else { return self.waits = Some((token, outcome)) };
        let (topic, count) = world.topics().by_name["t"];
        match (reply, outcome) {
            (Reply::Heartbeat(Ok(())), Some(Ok(reply))) if !is_lost => {
                self.epoch = reply.member_epoch;
                self.told = reply.assignment.map(|assignment| assignment.to_vec());
            }
            (_, Some(Err(ConsumerError::Protocol { code, .. }))) => {
                assert_ne!(code, ErrorCode::INVALID_REQUEST);
                (self.epoch, self.owned) = (0, Vec::new());
            }
            (Reply::JoinGroup(joined), _) if joined.error.is_none() => {
                (self.id, self.epoch) = (joined.member_id.to_string(), joined.generation_id);
                self.waits = Some((world.send(sync(&joined, count)), None));
            }
            (Reply::JoinGroup(joined), _) if joined.error == Some(GroupError::UnknownMemberId) => {
                self.id.clear()
            }
            (Reply::SyncGroup(synced), _) if synced.error.is_none() => {
                self.owned = assigned(&synced.assignment).into_iter().map(|index| (topic, index)).collect();
                self.must_rejoin = false;
            }
            (Reply::Heartbeat(Err(_)), None) => self.must_rejoin = true,
            _ => {}
        }
    }

    fn send(&mut self, world: &mut World) {
        if let Some(told) = self.told.take() {
            self.owned = told;
        }
        self.waits = Some(if !self.is_classic {
            let (token, outcome) = world.send_heartbeat(self.request(self.epoch));
            (token, Some(outcome))
        } else if self.must_rejoin {
            self.owned.clear();
            (world.send(join(&self.id, None, &[])), None)
        } else {
            (world.send(classic_beat(&self.id, self.epoch)), None)
        });
    }
}

/// The partitions that the group's members own. A client that the group has removed does not count, because its commits are
/// refused.
fn owned_once(world: &World, clients: &[Client]) -> BTreeSet<(weir_protocol::wire::Uuid, i32)> {
    let group = world.shard.find_consumer_group(GROUP);
    let mut all = BTreeSet::new();
    for client in
        clients.iter().filter(|client| group.is_some_and(|group| group.member(&client.id).is_some()))
    {
        let owned: BTreeSet<_> = client.owned.iter().chain(client.told.iter().flatten()).collect();
        assert!(
            owned.into_iter().all(|partition| all.insert(*partition)),
            "two owners:\n{:?}",
            describe(&world.shard)
        );
    }
    all
}

fn run(seed: u64) {
    let rng = &mut Rng::with_seed(seed);
    let mut settings = settings();
    settings.assignment_interval_ms = rng.i32(0..2) * 1_000;
    settings.allows_downgrade = rng.u8(0..4) > 0;
    let mut world = World::with(settings, if rng.bool() { 1_500 } else { 1_000_000 }, Limits::default());
    world.set_topic("t", 3);
    let mut clients: Vec<Client> = Vec::new();
    for number in 0..1_500 {
        let at = rng.usize(0..clients.len().max(1));
        match rng.u16(0..1_000) {
            0..15 if clients.len() < 6 => clients.push(Client::new(rng, number)),
            15..25 if !clients.is_empty() => {
                let client = clients.remove(at);
                if !client.is_classic && rng.u8(0..4) > 0 {
                    let _ = world.send_heartbeat(client.request(if client.instance_id.is_some() {
                        -2
                    } else {
                        -1
                    }));
                }
            }
            25..28 => _ = world.set_topic("t", (world.topics().by_name["t"].1 + 1).min(12)),
            28..33 => {
                world.set_topic("u", if world.topics().by_name.contains_key("u") { 0 } else { 5 });
            }
            33..37 => {
                world.log = world.compacted(rng.usize(0..=world.log.len()), rng.bool());
                world.restart();
            }
            // Inject a failed append only while the group is a consumer group, because classic groups do not retry one.
            37..50 if world.shard.find_consumer_group(GROUP).is_some() => {
                world.write(Err(AppendError::NotAvailable));
            }
            50..200 => world.advance(rng.i32(0..1_500)),
            200..450 => _ = world.write(Ok(0)),
            _ if !clients.is_empty() => clients[at].act(&mut world, rng.u8(0..20) == 0),
            _ => {}
        }
        owned_once(&world, &clients);
        if number % 250 == 0 {
            world.advance(1_000);
            world.write_all();
            let compacted = world.compacted(rng.usize(0..=world.log.len()), rng.bool());
            assert_eq!(describe(&world.replayed(&compacted).0), describe(&world.shard));
        }
    }
    // Keep one client per instance id, because two live clients with the same id can never both be members.
    let mut instances = BTreeSet::new();
    clients.retain(|client| client.instance_id.clone().is_none_or(|id| instances.insert(id)));
    clients.push(Client { id: "last".to_owned(), regex: Some("[tu]".to_owned()), ..Client::default() });
    for _ in 0..200 {
        clients.iter_mut().for_each(|client| client.act(&mut world, false));
        world.advance(1_000);
        world.write_all();
        owned_once(&world, &clients);
    }
    let group = world.group();
    assert_eq!((group.state(), group.members().len()), (ConsumerGroupState::Stable, clients.len()));
    let all =
        world.topics().by_name.into_values().flat_map(|(id, count)| (0..count).map(move |index| (id, index)));
    assert_eq!(owned_once(&world, &clients), all.collect());
}

#[test]
fn partitions_have_one_owner_and_groups_converge() {
    weir_testkit::seeds(60).for_each(run);
}
