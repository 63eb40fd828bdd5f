//! Clients that make one kind of call about random keys, with either load generator.

use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_etcd_proto::etcdserverpb::{PutResponse, RangeResponse, TxnResponse};
use prost::Message;

use crate::client::{Call, Data, block_on, compare_and_put, get};
use crate::light::LightClients;
use crate::measure;
use crate::writers::{CONNECTIONS, Writers, Wrote};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Generator {
    Light,
    Tonic,
}

pub(crate) enum Load {
    Light(LightClients, Data, Call),
    Tonic(Writers),
}

impl Load {
    /// Opens connections to `urls` by turns.
    pub(crate) fn connect(
        generator: Generator,
        urls: &[String],
        clients: usize,
        data: Data,
        call: Call,
    ) -> Result<Self> {
        if generator == Generator::Tonic {
            return block_on(Writers::spread(urls, clients, data, call)).map(Self::Tonic);
        }
        Self::light(urls, &[], clients, data, call)
    }

    /// The light load generator, whose connections send `tokens`, if any, by turns.
    pub(crate) fn light(
        urls: &[String],
        tokens: &[String],
        clients: usize,
        data: Data,
        call: Call,
    ) -> Result<Self> {
        let urls: Vec<_> = urls.iter().cycle().take(clients.min(CONNECTIONS)).cloned().collect();
        let path = match call {
            Call::Put => "/etcdserverpb.KV/Put",
            Call::Get => "/etcdserverpb.KV/Range",
            Call::CompareAndPut => "/etcdserverpb.KV/Txn",
        };
        Ok(Self::Light(LightClients::connect(&urls, tokens, clients, path)?, data, call))
    }

    pub(crate) fn run_for(&mut self, time: Duration) -> Result<Wrote> {
        match self {
            Self::Tonic(writers) => block_on(writers.run_for(time)),
            Self::Light(clients, data, call) => {
                let begun = Instant::now();
                let next = |now| (now < begun + time).then(|| request(*call, *data));
                let latencies = clients.run(next, |answer| is_right(*call, answer.into()))?;
                Ok(Wrote { took: begun.elapsed(), latencies })
            }
        }
    }
}

fn request(call: Call, data: Data) -> Vec<u8> {
    let number = fastrand::u64(..data.keys);
    match call {
        Call::Put => data.put(number, measure::now()).encode_to_vec(),
        Call::Get => get(data.key(number)).encode_to_vec(),
        Call::CompareAndPut => compare_and_put(data.put(number, measure::now())).encode_to_vec(),
    }
}

fn is_right(call: Call, answer: Bytes) -> bool {
    match call {
        Call::Put => PutResponse::decode(answer).is_ok_and(|put| put.header.is_some()),
        Call::Get => RangeResponse::decode(answer).is_ok_and(|range| range.kvs.len() == 1),
        Call::CompareAndPut => TxnResponse::decode(answer).is_ok_and(|txn| txn.succeeded),
    }
}
