//! Runs rescues in jobs: the call that this host coordinates, and the requests of any coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use oarlock_host_core::letters::{Answer, Letter, Outcome, Request};
use oarlock_raftnode::Pending;
use oarlock_raftnode::hosted::{Resolver, pending};
use parking_lot::Mutex;
use prost::Message;

use super::survivors::Session;
use super::table::Groups;
use crate::rescue::{Call, Purpose, send};
use crate::{Error, Machines, RescuePlan};

/// A host's part in rescues.
#[derive(Default)]
pub(crate) struct Rescues {
    caller: Mutex<Option<Caller>>,
    /// The answers that the call has yet to read.
    answers: Mutex<Vec<(u32, Answer)>>,
    /// Tokens that allow one job of each kind. The job that advances the call holds a clone of `leading`, and the job
    /// that serves a request holds a clone of `serving`.
    leading: Arc<()>,
    serving: Arc<()>,
    session: Mutex<Session>,
    has_session: AtomicBool,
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
        earlier.into_iter().for_each(|it| it.resolver.resolve(Err(Error::RescueInterrupted)));
        if self.check_running().is_err() {
            self.rescues.abandon();
        }
        outcome
    }

    /// Queues the jobs that serve the received requests, and the job that advances this host's call.
    pub(crate) fn queue_rescue_jobs(self: &Arc<Self>) {
        let letters = std::mem::take(&mut *self.engine.router.rescue_letters.lock());
        let call = self.rescues.caller.lock().as_ref().map(|it| Arc::clone(&it.call));
        for (from, letter) in letters {
            let Ok(Letter { request, answer }) = Letter::decode(letter) else { continue };
            request.into_iter().for_each(|request| self.take_request(from, request));
            let answer = answer.filter(|_| call.is_some());
            self.rescues.answers.lock().extend(answer.map(|answer| (from, answer)));
        }
        if self.rescues.has_session.load(Relaxed)
            && let Some(mut session) = self.rescues.session.try_lock()
            && session.expire((self.engine.scheduler.clock)())
        {
            self.rescues.has_session.store(false, Relaxed);
        }
        if let Some(call) = call.filter(|_| Arc::strong_count(&self.rescues.leading) == 1) {
            let (groups, token) = (Arc::clone(self), Arc::clone(&self.rescues.leading));
            self.engine.jobs.short.push(Box::new(move || {
                groups.advance_call(&call);
                drop(token);
            }));
        }
    }

    fn advance_call(&self, call: &Arc<Mutex<Call>>) {
        let answers = std::mem::take(&mut *self.rescues.answers.lock());
        let Some(outcome) = call.lock().advance(&self.engine, answers).transpose() else { return };
        let caller = self.rescues.caller.lock().take_if(|it| Arc::ptr_eq(&it.call, call));
        if let Some(caller) = caller {
            caller.resolver.resolve(outcome);
        }
    }

    /// Serves one request at a time, so that the orders of two calls never overlap.
    fn take_request(self: &Arc<Self>, from: u32, request: Request) {
        if Arc::strong_count(&self.rescues.serving) > 1 {
            return send(&self.engine, from, Answer::to(&request, Outcome::Working).letter());
        }
        let (groups, token) = (Arc::clone(self), Arc::clone(&self.rescues.serving));
        self.engine.jobs.short.push(Box::new(move || {
            let mut session = groups.rescues.session.lock();
            let answer = session.serve(&groups, &request);
            groups.rescues.has_session.store(true, Relaxed);
            drop((session, token));
            answer.into_iter().for_each(|answer| send(&groups.engine, from, answer));
        }));
    }
}
