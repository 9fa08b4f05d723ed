//! A write that has not reached a leader when its client gives up must never take effect.

use api::etcdserverpb::{PutRequest, PutResponse};
use futures_util::future::join_all;

use super::{Injector, links};
use crate::grpc::Client;
use crate::history::GIVEN_UP;
use crate::network::OPERATOR;
use crate::operator::Operator;
use crate::system;
use crate::trace::note;
use crate::world::sleep;

impl Injector {
    /// Cuts a follower off, and gives up some writes there. Returns whether there was a follower.
    pub(super) async fn give_up(&mut self) -> bool {
        let world = self.world;
        let election = self.world.scenario.election;
        self.calm_with_steady_leader().await;
        let machine = world.pick(&world.members());
        let is_follower =
            Operator(world).leader().await.is_some_and(|leader| leader.number != machine.number);
        if !is_follower {
            return false;
        }
        note!("FAULT GiveUp at {machine}");
        links::hold(world, &links::routes_of(world, machine), system::now() + 3 * election);
        let give_up = async |delay: u64| {
            let mut client = Client::new(world, OPERATOR, machine);
            // While the member knows a leader, it forwards the write. Only a deadline can travel with it.
            client.tells_deadlines = if delay < election * 9 / 5 { 100 } else { 0 };
            let request = PutRequest { key: GIVEN_UP.into(), ..PutRequest::default() };
            drop(client.call::<PutResponse>("KV/Put", &request, election / 4).await);
        };
        // The write often shares its entry with that of a patient client.
        let pair = async |_| {
            let delay = world.number(0..=2 * election);
            sleep(delay).await;
            let mut patient = Operator(world).caller(machine).waiting(4 * election);
            drop(tokio::join!(biased; give_up(delay), patient.put("k0".into(), 0)));
        };
        tokio::join!(biased; join_all((0..8).map(pair)), sleep(3 * election));
        true
    }
}
