//! What peers say about processes.

use super::home::execute::failed;
use super::naming::listing::Folder;
use crate::launch::LaunchError;
use crate::node::Node;
use crate::remote::home::execute;
use bytes::Bytes;
use dunix_ids::{NodeId, ObjectId};
use dunix_migration::Input;
use dunix_proc_table::KillTarget;
use dunix_transport::{Handler, Mesh, MeshStream, PeerEvent, Responder};
use dunix_wire::processes::{
    ProcMessage, ProcessBody, ProcessesAnswer, ProcessesCall, ProcessesMessage, StreamOpening,
    relay::Capacity, table::EVERYBODY,
};
use dunix_wire::{Malformed, decode, encode};
use std::sync::Arc;

/// The face that the mesh sees.
pub(crate) struct MeshFace(pub(crate) Arc<Node>);

impl Handler for MeshFace {
    fn handle_message(&self, from: NodeId, body: Bytes) -> Result<(), Malformed> {
        match decode::<ProcessesMessage>(&body)? {
            ProcessesMessage::Move(message) => self.0.hear_of_move(from, message),
            message => self.0.hear(from, message),
        }
        Ok(())
    }

    fn is_quick(&self, call: &[u8]) -> bool {
        ProcessesCall::is_remote(call)
    }

    fn handle_call(&self, from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed> {
        let node = &self.0;
        match decode::<ProcessesCall>(&body)? {
            ProcessesCall::Exec(image) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let answer = match node.adopt(from, *image).await {
                        Ok(()) => ProcessesAnswer::Adopted,
                        Err(error) => refusal(&error),
                    };
                    reply.send(encode(&answer));
                });
            }
            ProcessesCall::Remote(request) => {
                // Before the next message is taken: it may cancel this call.
                node.begin_to_execute(from, request, |outcome| {
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::Bear(message) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let outcome = node.take_borne(from, message).await;
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::LetGo { object, times, has_ended } => {
                let closed = node.homes.close(object, from, i64::from(times), has_ended);
                node.runtime.spawn(async move {
                    closed.await;
                    reply.send(encode(&ProcessesAnswer::Drained));
                });
            }
            ProcessesCall::HasLeft(departure) => {
                let gone = node.remains.gone(departure);
                node.runtime.spawn(async move {
                    gone.await;
                    reply.send(encode(&ProcessesAnswer::Drained));
                });
            }
            ProcessesCall::FindKeeper { name, claims, not } => {
                let keeper = node.keeper_for(from, name, (claims, not));
                reply.send(encode(&ProcessesAnswer::Keeper(keeper)));
            }
            ProcessesCall::PassName { name, to } => {
                node.names.pass(name, from, to);
                reply.send(encode(&ProcessesAnswer::Passed));
            }
            ProcessesCall::Names => {
                let names =
                    [node.names.own(), node.terminal_numbers.names(), node.claims.names()].concat();
                reply.send(encode(&ProcessesAnswer::Names(names)));
            }
            ProcessesCall::ClaimTerminal { from: lowest } => {
                let number = node.is_founder().then(|| node.names.claim_terminal(lowest, from));
                reply.send(encode(&ProcessesAnswer::Number(number.flatten())));
            }
            ProcessesCall::NamedTerminal(wish) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let outcome = node.use_terminal_for(from, wish).await;
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::IsBound(name) => {
                let node = node.clone();
                node.runtime.clone().spawn_blocking(move || {
                    reply.send(encode(&ProcessesAnswer::IsBound(node.is_bound(&name))));
                });
            }
            ProcessesCall::ConnectNamed(wish) => {
                let node = node.clone();
                // Before the next message is taken: it may cancel this call.
                let cancelled = node.homes.begin_call(from, wish.ticket);
                node.runtime.clone().spawn(async move {
                    let outcome = node.connect_for(from, wish, cancelled).await;
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::Bind { socket, address } => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let outcome = node.bind_for(from, &socket, &address).await;
                    reply.send(encode(&ProcessesAnswer::Remote(outcome.unwrap_or_else(failed))));
                });
            }
            ProcessesCall::MemoryKeepers => {
                reply.send(encode(&ProcessesAnswer::Nodes(node.names.memory_keepers())));
            }
            ProcessesCall::ListMemory { after } => list(node, Folder::Memory, after, reply),
            ProcessesCall::ListTerminals { after } => list(node, Folder::Terminals, after, reply),
            ProcessesCall::NamedMemory(wish) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let outcome = node.use_name_for(from, wish).await;
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::ShareMemory { object, writes, user } => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let shared = node.share_for(object, writes, user).await;
                    reply.send(encode(&ProcessesAnswer::Shared(shared)));
                });
            }
            ProcessesCall::ExpectProgram(pid) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    node.copy_program(from, pid, true).await;
                    reply.send(encode(&ProcessesAnswer::Drained));
                });
            }
            ProcessesCall::DescribeProgram(pid) => {
                let node = node.clone();
                node.runtime.clone().spawn_blocking(move || {
                    let image = node.describe_program(pid).map(Box::new);
                    reply.send(encode(&ProcessesAnswer::Program(image)));
                });
            }
            ProcessesCall::ReadProgram { pid, file, offset } => {
                let node = node.clone();
                node.runtime.clone().spawn_blocking(move || {
                    let part = node.read_program(pid, file, offset).unwrap_or_default();
                    reply.send(encode(&ProcessesAnswer::ProgramPart(part)));
                });
            }
            ProcessesCall::OpenFifo(wish) => {
                let node = node.clone();
                // Before the next message is taken: it may cancel this call.
                let cancelled = node.homes.begin_call(from, wish.ticket);
                node.runtime.clone().spawn(async move {
                    let outcome = node.open_fifo_for(from, wish, cancelled).await;
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::TellOf(question) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let outcome = node.answer_about(&question).await;
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::Limits(call) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let answer = node.answer_limits(from, call).await;
                    reply.send(encode(&ProcessesAnswer::Limits(answer)));
                });
            }
            ProcessesCall::OpenTerminal { pid, job, flags } => {
                let node = node.clone();
                node.runtime.clone().spawn_blocking(move || {
                    let outcome = node.open_terminal(from, pid, job, flags);
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::PassRelay { object, to, turn } => {
                node.expect_heir(object, from, (to, turn));
                reply.send(encode(&ProcessesAnswer::Drained));
            }
            ProcessesCall::WriteBeside { object } => {
                let kept = node.keep_beside(ObjectId { home: from, serial: object });
                reply.send(encode(&ProcessesAnswer::Kept(kept)));
            }
            ProcessesCall::Redirect { object, way } => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let does = node.redirect((object, from), way).await;
                    reply.send(encode(&ProcessesAnswer::Is(does)));
                });
            }
            ProcessesCall::Rehome(image) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let tell =
                        |errno: &_| tracing::debug!(%from, %errno, "objects get no home here");
                    let made = node.give_home(from, image).await.inspect_err(tell);
                    reply.send(encode(&ProcessesAnswer::Successors(made.unwrap_or_default())));
                });
            }
            ProcessesCall::Rehomed { object, next } => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    node.follow_successor(ObjectId { home: from, serial: object }, next).await;
                    reply.send(encode(&ProcessesAnswer::Passed));
                });
            }
            ProcessesCall::Relay { object, times } => {
                let node = node.clone();
                node.runtime.clone().spawn_blocking(move || {
                    let kept = node.keep_to_relay(object, from, times);
                    reply.send(encode(&ProcessesAnswer::ToRelay(kept)));
                });
            }
            ProcessesCall::Hold { object } => {
                node.homes.share(object, from);
                reply.send(encode(&ProcessesAnswer::Is(node.homes.get(object).is_some())));
            }
            ProcessesCall::HaltRelays { objects, called, to } => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let halted = node.halt_carried((objects, called), (from, to)).await;
                    reply.send(encode(&ProcessesAnswer::Halted(halted)));
                });
            }
            ProcessesCall::Drain { object } => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    // Boxed: the relays of one home may end where those of the next begin.
                    Box::pin(node.drain(node.written_to(object))).await;
                    reply.send(encode(&ProcessesAnswer::Drained));
                });
            }
            ProcessesCall::Stages(object) => {
                reply.send(encode(&ProcessesAnswer::Stages(node.stages_of(object))));
            }
            ProcessesCall::Capacity { object, wanted } => {
                let node = node.clone();
                node.runtime.clone().spawn_blocking(move || {
                    let found = node.capacity_of(object, wanted).unwrap_or(Capacity::Unknown);
                    reply.send(encode(&ProcessesAnswer::Capacity(found)));
                });
            }
            ProcessesCall::Settle(stage) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let settled = node.settle(stage, from, Arc::default()).await;
                    reply.send(encode(&ProcessesAnswer::Settled(settled)));
                });
            }
            ProcessesCall::Expect { id, pid, draft, alike } => {
                let (node, laying) = (node.clone(), node.lay(from, (id, pid), draft, alike));
                node.runtime.clone().spawn(async move {
                    let laid = laying.await;
                    if let Err(refusal) = &laid {
                        tracing::debug!(node = %node.id, %id, %pid, %refusal, "nothing is made ready for a process");
                    }
                    reply.send(encode(&ProcessesAnswer::Ready { is_laid: laid.is_ok() }));
                });
            }
            ProcessesCall::ExpectFiles(paths) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    node.look_up_ahead(paths).await;
                    reply.send(encode(&ProcessesAnswer::Drained));
                });
            }
            ProcessesCall::KeepPattern { id, draft } => {
                reply.send(encode(&ProcessesAnswer::Is(node.keep_pattern(from, id, draft))));
            }
            ProcessesCall::ExtendPattern { id, pages } => {
                reply.send(encode(&ProcessesAnswer::Is(node.patterns.add_pages(from, id, pages))));
            }
            ProcessesCall::Numbers => {
                let (here, leased) = node.look(|state| state.table.known_processes());
                reply.send(encode(&ProcessesAnswer::Numbers { here, leased }));
            }
            ProcessesCall::Threads { of, after } => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let threads = node.threads_here(of, after).await;
                    reply.send(encode(&ProcessesAnswer::Threads(threads)));
                });
            }
            ProcessesCall::ProcFile(question) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move {
                    let file = node.proc_file(question).await.map_err(crate::call::wire_errno);
                    reply.send(encode(&ProcessesAnswer::ProcFile(file)));
                });
            }
            ProcessesCall::ProcList(path) => {
                let node = node.clone();
                node.runtime.clone().spawn_blocking(move || {
                    let rows = node.rows_for_peer(&path).map_err(crate::call::wire_errno);
                    reply.send(encode(&ProcessesAnswer::ProcFile(rows)));
                });
            }
            ProcessesCall::Describe { object } => {
                let node = node.clone();
                node.runtime.clone().spawn_blocking(move || {
                    let outcome = node.describe_object(object).unwrap_or_else(execute::failed);
                    reply.send(encode(&ProcessesAnswer::Remote(outcome)));
                });
            }
            ProcessesCall::IsBackedUp { object, is_overdue } => {
                reply.send(encode(&ProcessesAnswer::Is(
                    node.homes.connections.is_backed_up(object, is_overdue),
                )));
            }
            ProcessesCall::Lingers { object, waited_secs } => {
                reply.send(encode(&ProcessesAnswer::Is(node.lingers(object, waited_secs))));
            }
            ProcessesCall::IsClosed { object } => {
                let is_closed = node.is_closed(ObjectId { home: from, serial: object });
                reply.send(encode(&ProcessesAnswer::Is(is_closed)));
            }
            ProcessesCall::Terminal { terminal } => {
                reply.send(encode(&ProcessesAnswer::Terminal(node.terminal_here(terminal))));
            }
            // Its namespace is its own kernel's, whatever number one has here.
            ProcessesCall::Take(wish) if wish.asker.own_users.is_some() => {
                reply.send(encode(&ProcessesAnswer::Taken(Err(
                    dunix_wire::processes::Errno::EPERM,
                ))));
            }
            ProcessesCall::Take(wish) => {
                let node = node.clone();
                node.runtime.clone().spawn(async move { node.give_taken(from, wish, reply).await });
            }
            ProcessesCall::Move { request, ticket } => {
                let (node, cancelled) = (node.clone(), node.homes.begin_call(from, ticket));
                node.runtime.clone().spawn(async move {
                    let moved = tokio::select! {
                        moved = node.move_while_wanted(request) => moved,
                        () = cancelled.notified() => Some(Err(dunix_wire::processes::Refusal::Cancelled)),
                    };
                    node.homes.end_call(from, ticket);
                    reply.send(encode(&ProcessesAnswer::Moved(moved)));
                });
            }
        }
        Ok(())
    }

    fn handle_stream(
        &self,
        from: NodeId,
        header: Bytes,
        stream: MeshStream,
    ) -> Result<(), Malformed> {
        match decode(&header)? {
            StreamOpening::Descriptor(header) => self.0.serve_stream(from, header, stream),
            StreamOpening::Pages(header) => {
                let _threads = self.0.page_threads.enter();
                self.0.offers.serve(from, header, stream);
            }
            StreamOpening::Precopy(header) => {
                let _threads = self.0.page_threads.enter();
                tokio::spawn(self.0.clone().keep_precopy(from, header, stream));
            }
            StreamOpening::Slice(header) => {
                self.0.runtime.spawn(self.0.clone().take_slice(from, header, stream));
            }
            StreamOpening::Switch { object: serial } => {
                self.0
                    .runtime
                    .spawn(self.0.clone().switch(ObjectId { home: from, serial }, stream));
            }
            StreamOpening::Checkpoint(wish) => {
                self.0.runtime.spawn(self.0.clone().give_image(wish, stream));
            }
        }
        Ok(())
    }

    fn handle_peer(&self, event: &PeerEvent) {
        match event {
            PeerEvent::Up(peer) => {
                let is_founder =
                    self.0.mesh.as_ref().is_some_and(|mesh| mesh.is_founder(peer.node));
                self.0.with(|state, now| {
                    if is_founder {
                        state.table.founder_is_back(peer.node);
                    }
                    state.table.handle_node_up(now, peer.node);
                });
                let (node, peer) = (self.0.clone(), peer.node);
                if node.is_founder() {
                    node.runtime.clone().spawn(async move { node.tell_limits(peer).await });
                }
            }
            PeerEvent::Down(node) => {
                let is_awaited = |mesh: &Mesh| mesh.founder_rests() && mesh.is_founder(*node);
                let is_awaited = self.0.mesh.as_ref().is_some_and(is_awaited);
                self.0.with(|state, now| {
                    if is_awaited {
                        state.table.founder_rests(now);
                    }
                    state.table.handle_node_down(now, *node);
                });
                self.0.advance_move(Input::NodeDown { node: *node });
                self.0.homes.release_all(*node);
                self.0.carrier_died(*node);
                self.0.homes.heirs.node_died(*node);
                self.0.terminals_lose(*node);
                self.0.mirrors.lose(*node);
                self.0.names.node_gone(*node);
                self.0.shared.node_gone(*node);
                let (this, node) = (self.0.clone(), *node);
                this.runtime.clone().spawn(async move { this.forget_room(node).await });
            }
        }
        // The table's next deadline may have come nearer.
        self.0.heed_deadlines();
    }
}

impl Node {
    /// Takes a one-way message.
    pub(crate) fn hear(&self, from: NodeId, message: ProcessesMessage) {
        match message {
            ProcessesMessage::Table(message) => {
                self.with(|state, now| {
                    if let Some(target) = checked_target(&message) {
                        state.refresh_targets(target, self.ids_base);
                    }
                    state.table.handle_message(now, from, message);
                });
                self.heed_deadlines();
            }
            ProcessesMessage::ForgetPattern(id) => self.patterns.forget(from, id),
            ProcessesMessage::TableBegun => {
                self.with(|state, _| state.table.handle_table_begun(from));
            }
            ProcessesMessage::CancelRemoteCall { ticket } => self.homes.cancel_call(from, ticket),
            ProcessesMessage::RemoteClosed { object, times, .. } => {
                self.homes.release(object, from, i64::from(times));
            }
            ProcessesMessage::RemoteShared { object, with } => self.homes.share(object, with),
            ProcessesMessage::TerminalHangUp { session, terminal } => {
                if terminal.home == self.id {
                    self.extension.handle_leader_end(session);
                }
            }
            ProcessesMessage::RemoteWatch { object, events } => {
                self.homes.watch(object, from, events);
            }
            ProcessesMessage::RemoteReady(readiness) => self.mirrors.set(from, readiness),
            ProcessesMessage::RemoteUnshared { object, with } => self.homes.unshare(object, with),
            ProcessesMessage::NameGone(name) => self.names.gone(from, &name),
            ProcessesMessage::RelayLeft { object, halts, is_over } => {
                self.carrier_left((object, halts), from, is_over);
            }
            ProcessesMessage::RelayClosed { object } => {
                self.homes.connections.release(object, from)
            }
            // A node has nothing to say to itself about its moves.
            ProcessesMessage::Move(_) => {}
        }
    }
}

/// Whom a message signals, if whether it may depends on who he is.
fn checked_target(message: &ProcMessage) -> Option<KillTarget> {
    let (target, request) = match message {
        ProcMessage::ToProcess { pid, body: ProcessBody::Signal { request, .. }, .. } => {
            (KillTarget::Process(*pid), request)
        }
        ProcMessage::SignalMembers { pgid: EVERYBODY, request, .. } => (KillTarget::All, request),
        ProcMessage::SignalGroup { pgid, request, .. }
        | ProcMessage::SignalMembers { pgid, request, .. } => (KillTarget::Group(*pgid), request),
        _ => return None,
    };
    (!request.sender.is_privileged).then_some(target)
}

/// Answers with this node's names of a folder.
fn list(node: &Arc<Node>, folder: Folder, after: u32, reply: Responder) {
    let node = node.clone();
    node.runtime.clone().spawn(async move {
        // Dropping the reply tells the peer that there is no answer.
        if let Ok(entries) = node.names_here(folder, after).await {
            reply.send(encode(&ProcessesAnswer::Entries(entries)));
        }
    });
}

fn refusal(error: &LaunchError) -> ProcessesAnswer {
    let errno = crate::call::wire_errno(error.errno());
    ProcessesAnswer::Refused { step: error.step(), errno, reason: error.to_string() }
}
