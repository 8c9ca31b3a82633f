//! Datagrams to the name of a Unix socket that another node has (unix(7)).
//!
//! ```text
//! sendto --refused by this kernel--> the name's keeper: a socket of its own, connected there, sends it and is closed
//! ```
//! That socket shows the name that the sender's is bound to. An answer to it is refused where it is given, and finds its way as the
//! letter did. An abstract name cannot be shown without having it: that socket has it for this moment, and takes nothing (`EPIPE` for its receiver,
//! `EPERM` for others).

use super::unix::{Named, own_abstract_name};
use crate::call::Caller;
use crate::node::Node;
use crate::remote::holder::arguments::{self, SENDMSG};
use dunix_guest_abi::doorbell::{AS_ONE, RemoteCall};
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::{
    CallArguments, CallExtra, CallOutcome, CallerJob, ConnectWish, ProcessesCall, ProcessesMessage,
};
use rustix::net::SocketType;
use std::sync::Arc;
use tokio::sync::Notify;

/// `MSG_DONTWAIT`
const AT_ONCE: u64 = 0x40;

/// What a process sends to a name.
pub(crate) struct Letter {
    name: Named,
    /// Its socket's own name, as in [`ConnectWish`].
    own_name: Vec<u8>,
    waits: bool,
    job: CallerJob,
    call: CallArguments,
    /// Its descriptors that go along.
    sent: Vec<i32>,
}

impl Node {
    /// Reads what [`SEND_NAMED`](dunix_guest_abi::doorbell::SEND_NAMED) is about.
    pub(crate) fn read_letter(
        &self,
        caller: Caller,
        memory: &GuestMemory,
        asked: &RemoteCall,
        job: CallerJob,
    ) -> Result<Letter> {
        let [address, bytes, handle, message, own_name] = asked.args;
        let flags = bytes >> 32;
        let address = arguments::address(memory, address, bytes & 0xffff_ffff)?;
        let own_name = arguments::own_name(memory, own_name)?;
        let send =
            RemoteCall { nr: SENDMSG, args: [message, flags, 0, 0, 0], marks: AS_ONE, ..*asked };
        let mut call = arguments::read(memory, &send)?;
        self.name_sender(caller, arguments::credentials(memory, &send)?, &mut call)?;
        if let CallArguments::Send { address, .. } = &mut call {
            address.clear();
        }
        Ok(Letter {
            name: Named::of(caller.host_pid, handle, SocketType::DGRAM, &address)?,
            own_name,
            waits: flags & AT_ONCE == 0,
            job,
            call,
            sent: arguments::descriptors(memory, &send)?,
        })
    }

    /// Begins to send a process's letter; the ticket.
    pub(crate) fn begin_letter(self: &Arc<Node>, caller: Caller, letter: Letter) -> Result<u64> {
        self.begin_own(caller.pid, |node, cancelled| async move {
            node.send_letter(caller, letter, &cancelled).await
        })
    }

    async fn send_letter(
        self: &Arc<Node>,
        Caller { pid, host_pid, host_tid, .. }: Caller,
        letter: Letter,
        cancelled: &Notify,
    ) -> Result<CallOutcome> {
        let Letter { name, own_name, waits, job, call, sent } = letter;
        let mesh = self.mesh.as_ref().ok_or(Errno::CONNREFUSED)?;
        let (name, user) = self.look_up_named(host_tid, name).await?;
        let keeper = self.find_keeper(name.clone(), false).await?;
        let keeper = keeper.ok_or(Errno::CONNREFUSED)?;
        // Of its own: this node may be the keeper.
        let ticket = self.with(|state, _| state.fresh_number());
        let wish = ConnectWish {
            ticket,
            name,
            kind: SocketType::DGRAM.as_raw(),
            pid,
            user,
            is_nonblocking: !waits,
            wait_ms_max: 0,
            wants_credentials: false,
            settings: Vec::new(),
            own_name,
            is_for_letter: true,
        };
        if let Some(own) = own_abstract_name(&wish) {
            // Nobody knows yet of one that the kernel has chosen. Whether an answer finds its way is not the letter's concern.
            self.note_name(own.clone(), None);
            let _ = self.find_keeper(own, true).await;
        }
        let connect = ProcessesCall::ConnectNamed(wish);
        let connected = self.call_until(mesh, (keeper, ticket), &connect, cancelled).await;
        let CallExtra::Accepted { object, .. } = connected.extra else { return Ok(connected) };
        let request = self.own_request((pid, job), object, call);
        let outcome = match sent.is_empty() {
            true => self.call_home(keeper, request, cancelled).await,
            false => self.send_descriptors(keeper, request, (host_pid, sent), cancelled).await,
        };
        self.tell(keeper, &ProcessesMessage::RemoteClosed { object, pid, times: 1 });
        Ok(self.mirrors.hear(keeper, outcome))
    }
}
