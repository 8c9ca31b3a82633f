//! The home's part in one object: what its pages hold while nobody writes them, and who waits for one.

use super::Replica;
use dunix_coherence::{Directory, Effect};
use dunix_ids::{NodeId, ObjectId};
use dunix_transport::Responder;
use dunix_wire::encode;
use dunix_wire::memory::{FILE_BYTES_MAX, LastPage, MemoryAnswer, MemoryCall, PAGE_BYTES};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) struct Home {
    pub(super) object: ObjectId,
    directory: Directory,
    /// The file of memory that has been spread, if it is one that the programs here can open: what it holds is not kept twice.
    theirs: Option<Arc<Replica>>,
    /// Its size, if it is no such file.
    bytes: u64,
    /// What pages held when they were here last.
    contents: BTreeMap<u32, Vec<u8>>,
    /// The nodes whose processes use it.
    members: BTreeSet<NodeId>,
    askers: BTreeMap<(u32, NodeId), Responder>,
    /// Who wants to leave, and what he had.
    leavers: BTreeMap<NodeId, (Vec<LastPage>, Responder)>,
    /// The file is about to hold all of its pages again.
    pub(super) is_gathering: bool,
}

impl Home {
    /// The object of a replica that has all pages.
    pub(super) fn new(replica: &Arc<Replica>) -> Home {
        let object = replica.object;
        Home {
            object,
            directory: Directory::new(object.home),
            theirs: replica.is_theirs.then(|| replica.clone()),
            bytes: replica.bytes(),
            contents: BTreeMap::new(),
            members: BTreeSet::from([object.home]),
            askers: BTreeMap::new(),
            leavers: BTreeMap::new(),
            is_gathering: false,
        }
    }

    /// The file, if the home alone uses it by now: it is to get all of its pages back, and be let go of then. Once, until [`Home::is_gathering`] ends.
    pub(super) fn begin_to_gather(&mut self) -> Option<Arc<Replica>> {
        let theirs = self.theirs.as_ref()?;
        let begins = !self.is_gathering && !self.has_users_but(self.object.home);
        self.is_gathering |= begins;
        begins.then(|| theirs.clone())
    }

    /// Whether nobody uses it any more.
    pub(super) fn is_over(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether another node than this uses it.
    pub(super) fn has_users_but(&self, node: NodeId) -> bool {
        self.members.iter().any(|member| *member != node)
    }

    /// Takes a question of a node and answers it, now or with the page.
    pub(super) fn hear(&mut self, from: NodeId, call: MemoryCall, reply: Responder) {
        let is_member = self.members.contains(&from);
        let answer = match call {
            MemoryCall::Join { .. } => {
                self.members.insert(from);
                MemoryAnswer::Done
            }
            MemoryCall::Want { page, writes, has, .. } if is_member && is_page(page) => {
                let bytes = self.theirs.as_ref().map_or(self.bytes, |it| it.bytes_by_now());
                if u64::from(page) * PAGE_BYTES as u64 >= bytes {
                    return reply.send(encode(&MemoryAnswer::Beyond { bytes }));
                }
                self.askers.insert((page, from), reply);
                return self.directory.want(page, from, writes, has);
            }
            MemoryCall::Settle { page, .. } if is_member => {
                let has_changed = self.is_news(&page);
                if self.directory.settled(page.page, from, page.turn, has_changed) {
                    self.keep(page.page, from, page.content);
                }
                MemoryAnswer::Done
            }
            MemoryCall::Leave { pages, .. } if is_member => {
                self.leavers.insert(from, (pages, reply));
                return self.let_leave();
            }
            _ => MemoryAnswer::Unknown,
        };
        reply.send(encode(&answer));
    }

    /// Lets those leave who have given back all that they were to: what they had of it is on its way.
    fn let_leave(&mut self) {
        let directory = &self.directory;
        let is_free = |node: &NodeId, _: &mut _| !directory.is_taking_from(*node);
        let leavers: Vec<_> = self.leavers.extract_if(.., is_free).collect();
        for (node, (pages, reply)) in leavers {
            for page in pages {
                if self.directory.writer(page.page) == Some(node) && is_whole(&page) {
                    self.contents.insert(page.page, page.content);
                }
            }
            self.node_gone(node);
            reply.send(encode(&MemoryAnswer::Done));
        }
    }

    /// A node has given a page back, with this grant.
    pub(super) fn taken(&mut self, page: u32, (from, turn): (NodeId, u64), answer: MemoryAnswer) {
        self.keep_taken(page, (from, turn), answer);
        self.let_leave();
    }

    fn keep_taken(&mut self, page: u32, (from, turn): (NodeId, u64), answer: MemoryAnswer) {
        let (content, sleeps) = match answer {
            MemoryAnswer::Taken { content, sleeps } => (content, sleeps),
            _ => (None, false),
        };
        let content = content.filter(|content| content.len() == PAGE_BYTES);
        let has_changed = content.is_some() && content.as_ref() != self.contents.get(&page);
        if !self.directory.taken(page, (from, turn), has_changed, sleeps) {
            return;
        }
        // Without an answer the node had nothing of it.
        let Some(content) = content else { return };
        self.keep(page, from, content);
    }

    /// Keeps what a page holds, unless that is in the file, where programs may write it, too.
    fn keep(&mut self, page: u32, from: NodeId, content: Vec<u8>) {
        if self.theirs.is_some() && from == self.object.home && self.directory.reads(page, from) {
            self.contents.remove(&page);
        } else {
            self.contents.insert(page, content);
        }
    }

    /// What a page holds that nobody writes.
    fn content(&self, page: u32) -> Vec<u8> {
        let known = self.contents.get(&page).cloned();
        let there = || self.theirs.as_ref()?.content(page);
        known.or_else(there).unwrap_or_else(|| vec![0; PAGE_BYTES])
    }

    /// A node uses it no more, or has died.
    pub(super) fn node_gone(&mut self, node: NodeId) {
        self.members.remove(&node);
        self.askers.retain(|(_, asker), _| *asker != node);
        self.leavers.remove(&node);
        self.directory.node_gone(node);
    }

    /// Grants what can be granted; returns what else is to be done.
    pub(super) fn effects(&mut self) -> Vec<Effect> {
        let mut others = Vec::new();
        while let Some(effect) = self.directory.poll_effect() {
            let Effect::Grant { page, to, turn, writes, has_it, is_watched } = effect else {
                others.push(effect);
                continue;
            };
            let content = (!has_it).then(|| self.content(page));
            if let Some(reply) = self.askers.remove(&(page, to)) {
                let granted = MemoryAnswer::Granted { turn, writes, is_watched, content };
                reply.send(encode(&granted));
            }
        }
        others
    }

    fn is_news(&self, page: &LastPage) -> bool {
        is_whole(page) && self.contents.get(&page.page) != Some(&page.content)
    }
}

/// Whether an object may have a page of this number.
fn is_page(number: u32) -> bool {
    u64::from(number) * (PAGE_BYTES as u64) < FILE_BYTES_MAX
}

fn is_whole(page: &LastPage) -> bool {
    page.content.len() == PAGE_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::lock;
    use crate::shared::SharedMemory;
    use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
    use tokio::runtime::Handle;

    #[tokio::test]
    async fn a_file_that_lacks_no_page_is_let_go_of_when_its_last_reader_is_gone() {
        let memory = Arc::new(SharedMemory::new(NodeId(1), None, Handle::current()).unwrap());
        let file = memfd_create("read", MemfdFlags::CLOEXEC).unwrap();
        ftruncate(&file, 4096).unwrap();
        let object = memory.make_of(file).unwrap().object;
        let home = memory.home_of(object).unwrap();
        lock(&home).members.extend([NodeId(2), NodeId(3)]);
        for (reader, is_kept) in [(2, true), (3, false)] {
            memory.node_gone(NodeId(reader));
            tokio::task::yield_now().await;
            assert_eq!(memory.has_files(), is_kept);
        }
    }
}
