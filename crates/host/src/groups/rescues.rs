//! Runs rescues in jobs: the call that this host coordinates, and the requests of any coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use oarlock_host_core::messages::{Answer, Outcome, Request, RescueMessage};
use oarlock_raftnode::Pending;
use oarlock_raftnode::hosted::{Resolver, pending};
use parking_lot::Mutex;
use prost::Message;

use super::survivors::ServedCall;
use super::table::Groups;
use crate::permits::Permits;
use crate::rescue::{Call, Purpose, send};
use crate::{Error, Machines, RescuePlan};

/// This host's rescue state, as coordinator and as participant.
#[derive(Default)]
pub(crate) struct Rescues {
    caller: Mutex<Option<Caller>>,
    /// The answers that the call has yet to read.
    answers: Mutex<Vec<(u32, Answer)>>,
    /// Allows one job at a time that advances the call.
    advancing: Permits,
    /// Allows one job at a time that serves a request.
    serving: Permits,
    served_call: Mutex<ServedCall>,
    has_served_call: AtomicBool,
}

struct Caller {
    call: Arc<Mutex<Call>>,
    resolver: Resolver<RescuePlan, Error>,
}

impl Rescues {
    /// Tells a caller that the host has stopped.
    pub(crate) fn abandon(&self) {
        let caller = self.caller.lock().take();
        drop(caller);
    }
}

impl<M: Machines> Groups<M> {
    pub(crate) fn begin_rescue(
        &self,
        purpose: Purpose,
        lost: BTreeSet<u32>,
        timeout: Duration,
    ) -> Pending<RescuePlan, Error> {
        let (resolver, outcome) = pending();
        let call =
            Arc::new(Mutex::new(Call::new(&self.engine, purpose, lost, self.after(timeout))));
        let earlier = self.rescues.caller.lock().replace(Caller { call, resolver });
        if let Some(caller) = earlier {
            caller.resolver.resolve(Err(Error::RescueInterrupted));
        }

        if self.check_running().is_err() {
            self.rescues.abandon();
        }
        outcome
    }

    /// Queues the jobs that serve the received requests, and the job that advances this host's call.
    pub(crate) fn queue_rescue_jobs(self: &Arc<Self>) {
        let messages = std::mem::take(&mut *self.engine.router.rescue_messages.lock());
        let call = self.rescues.caller.lock().as_ref().map(|caller| Arc::clone(&caller.call));
        for (from, message) in messages {
            let Ok(RescueMessage { request, answer }) = RescueMessage::decode(message) else {
                continue;
            };
            if let Some(request) = request {
                self.take_request(from, request);
            }
            let answer = answer.filter(|_| call.is_some());
            self.rescues.answers.lock().extend(answer.map(|answer| (from, answer)));
        }

        if self.rescues.has_served_call.load(Relaxed)
            && let Some(mut served_call) = self.rescues.served_call.try_lock()
            && served_call.expire((self.engine.scheduler.clock)())
        {
            self.rescues.has_served_call.store(false, Relaxed);
        }

        if let Some(call) = call
            && let Some(permit) = self.rescues.advancing.try_acquire(1)
        {
            let groups = Arc::clone(self);
            self.engine.jobs.short.push(Box::new(move || {
                groups.advance_call(&call);
                drop(permit);
            }));
        }
    }

    fn advance_call(&self, call: &Arc<Mutex<Call>>) {
        let answers = std::mem::take(&mut *self.rescues.answers.lock());
        let Some(outcome) = call.lock().advance(&self.engine, answers).transpose() else { return };
        let caller = self.rescues.caller.lock().take_if(|caller| Arc::ptr_eq(&caller.call, call));
        if let Some(caller) = caller {
            caller.resolver.resolve(outcome);
        }
    }

    /// Serves one request at a time, so that the orders of two calls never overlap.
    fn take_request(self: &Arc<Self>, from: u32, request: Request) {
        let Some(permit) = self.rescues.serving.try_acquire(1) else {
            return send(&self.engine, from, Answer::to(&request, Outcome::Working).into_message());
        };
        let groups = Arc::clone(self);
        self.engine.jobs.short.push(Box::new(move || {
            let mut served_call = groups.rescues.served_call.lock();
            let answer = served_call.serve(&groups, &request);
            groups.rescues.has_served_call.store(true, Relaxed);
            drop((served_call, permit));
            if let Some(answer) = answer {
                send(&groups.engine, from, answer);
            }
        }));
    }
}
