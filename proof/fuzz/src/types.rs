//! Every type that is decoded from a peer's or a client's bytes. `tests/complete.rs` compares the list with the sources.

use dunix_admin_api as admin;
use dunix_ids as ids;
use dunix_wire as wire;
use serde::{Serialize, de::DeserializeOwned};

/// A type's name, and what reads it.
pub type Decodable = (&'static str, fn(&[u8]));

macro_rules! decodable {
    ($($path:path: { $($name:ident)* })*) => {
        /// Every decodable type.
        pub const DECODABLE: &[Decodable] = &[$($({
            use $path as module;
            (stringify!($name), decode::<module::$name>)
        }),*),*];
    };
}

decodable! {
    ids: { Company NodeId Pid Epoch ObjectId Ino VolumeId }
    wire::beacon: { Beacon }
    wire::checkpoint: {
        Description StreamImage FileIdentity FileContent CheckpointWish CheckpointReport
        CheckpointWord HeldListener DescriptionLock
    }
    wire::files: {
        Name NamePart Kind Time Attr Caller SetTime SetAttr OpenMode RenameMode FileRequest
        Dirent Statfs Lease FileReply FileAnswer Recall Change Reclaim Once OwnDirectory Offer HandedEntry HandedInode Guess Fetched FileCall FileNotice
        OwnFile FileLease Opening Room Spot Happening News Requester Sighting Heritage Engine StraightRead Whereabouts
    }
    wire::frame: { Lane Hello }
    wire::joining: { JoinQuestion JoinAnswer NodePlace JoinRefusal GuestRequest }
    wire: { Errno Topic }
    wire::load: { LoadEntry Coordinate LoadMessage Probe Probed }
    wire::locks: { LockOwner LockKind Lock LockWish LockCall LockReply LockNotice }
    wire::memory: { MemoryCall MemoryAnswer MemoryNotice LastPage }
    wire::mounts: { Source Mark Volume VolumeTable VolumeRefusal MountsCall MountsReply }
    wire::names: { NameCall Faces PortNews NodePorts NameReply Listening NameMessage Datagram Connection }
    wire::processes: { ProcessesMessage ProcessesCall Keeper HaltedSocket SpreadMemory ThreadQuestion ThreadOrder Kin StartStep ProcessesAnswer }
    wire::processes::image: {
        ExecImage Treatment DescriptorImage Signalling DescriptorKind TimerState EpollMember EpollDuplicate RemoteKind RemoteCallRequest
        CallContext CallerJob CallArguments FileRights Place User CallOutcome CallExtra Readiness
    }
    wire::processes::limits: { Subject LimitsCall LimitsAnswer }
    wire::processes::moving: { MoveId Departure MoveMessage Package Member MoveWish MoveReport MoveRequest }
    wire::processes::names: { SharedName FifoWish ConnectWish UnboundSocket TerminalWish MemoryWish MemoryAct MemoryEntry IpcKind }
    wire::processes::pages: { PagesHeader }
    wire::processes::kernel: { Kernel }
    wire::processes::processor: { Processor }
    wire::processes::procfs: { ProcQuestion ProcFile }
    wire::processes::record: {
        Rusage ExitStatus Credentials RunState ParentLink ChildState Child SignalSerial
        ProcessRecord ProcessSummary
    }
    wire::processes::refusal: { Refusal }
    wire::processes::relay: { StreamOpening StreamHeader Follows Redirection Turn Direction BorneKind BorneMessage Stage Capacity Settled EndImage }
    wire::processes::rehoming: { ObjectImage PipeLink ListenerImage NamedImage Successor ConnectedImage EndNames UnixNames }
    wire::processes::resident: {
        ResidentImage DraftImage DraftPages HeldLock LockedFile Bookmark KernelPages Identity Rights Privileges MemoryLayout Mapping Backing MemoryObject Copied PrecopyHeader SliceHeader MemoryKind MemoryFile MemorySegment
        MappedFile ProgramImage PipeImage PipeRelay PairImage SocketImage ConnectionImage FileImage Common
        RangePolicy ThreadImage SignalImage Timers Running PosixTimer
    }
    wire::processes::table: {
        ReturnTo Answer Sender SignalAsker SignalInfo SignalRequest ProcessBody HeldForMove ChildChange Question
        MemberState ProcMessage
    }
    wire::processes::taking: { Asker TakeWish }
    wire::quotas: { Amount Quota QuotaChange }
    admin: {
        CheckpointRequest CheckpointOutcome Checkpointed RestoreRequest AdminError ErrorKind Event
        EventKind Request ClientFrame ServerFrame NodeInfo AbsentNode Traffic NodeState ProcessInfo
        ProcessState Explanation DescriptorInfo MoveRequest MoveOutcome Moved MoveRefused NodeConfig
        Root PeerCall PeerReply SubscribeEvents Answering RunRequest Placement TerminalSize Stream Direction ExitStatus
        KillTarget VolumeRequest VolumeInfo VolumeSource LimitRequest LimitInfo QuotaRequest QuotaInfo
        LogPart User TerminalRequest TerminalModes
    }
}

/// The first byte says which type the others are to be; types that are 256 apart share one.
pub(crate) fn read(input: &[u8]) {
    if let Some((&index, bytes)) = input.split_first() {
        DECODABLE.iter().skip(index.into()).step_by(256).for_each(|(_, decode)| decode(bytes));
    }
}

/// What is decoded is written as it was read, or shorter (numbers may have idle zeros), and read again as the same.
fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let Ok((value, end)) = wire::files::unpack::<T>(bytes) else { return };
    let written = wire::encode(&value);
    assert!(written.len() <= end, "{} bytes are written for {end} that were read", written.len());
    assert!(written.len() < end || written == bytes[..end], "it is written otherwise than read");
    let again: T = wire::decode(&written).expect("what was written is read");
    assert!(wire::encode(&again) == written, "it is another value when it is read again");
    if let [cut @ .., _] = written.as_slice() {
        assert!(wire::decode::<T>(cut).is_err(), "it is read though it is cut off");
    }
}
