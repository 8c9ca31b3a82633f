//! One request to a node and its answers.

use super::{
    descriptor,
    discovery::Fabric,
    frames::{FrameReader, write_frame},
};
use dunix_admin_api::{
    AbsentNode, AdminError, ClientFrame, Event, Explanation, KillTarget, LimitInfo, LimitRequest,
    LogPart, MoveOutcome, MoveRequest, NodeInfo, ProcessInfo, QuotaInfo, QuotaRequest, Request,
    ServerFrame, User, VERSION, VolumeInfo, VolumeRequest, VolumeSource,
};
use dunix_ids::{NodeId, Pid};
use std::{io, os::fd::BorrowedFd, path::Path, time::Duration};
use tokio::{
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
    time::timeout,
};

/// How long a node may take for the next frame of an answer, events and runs apart.
const ANSWER_SECONDS_MAX: Duration = Duration::from_secs(15);
/// How long a move may take: much memory over a slow link.
const MOVE_SECONDS_MAX: Duration = Duration::from_secs(600);
/// How long a change of volumes may take, which every node has to follow.
const VOLUME_SECONDS_MAX: Duration = Duration::from_secs(90);
/// How long a founder may take to rest: it waits in turn for its volumes to move, for its programs, for recalls, thrice for its peers, and for its disk.
const REST_SECONDS_MAX: Duration = Duration::from_secs(100);
/// Most entries of a list that a client takes.
const LIST_ENTRIES_MAX: usize = 1 << 20;

/// Why a request got no answer.
#[derive(Debug)]
pub enum ClientError {
    /// The fabric answered that it cannot.
    Refused(AdminError),
    /// There is no connection, or it broke.
    Connection(String),
}

impl From<io::Error> for ClientError {
    fn from(error: io::Error) -> ClientError {
        ClientError::Connection(match error.kind() {
            io::ErrorKind::UnexpectedEof
            | io::ErrorKind::BrokenPipe
            | io::ErrorKind::ConnectionReset => {
                "the connection to the fabric broke; is its node still alive? See: dunix nodes"
                    .to_owned()
            }
            _ => format!("the connection to the fabric broke: {error}"),
        })
    }
}

/// A connection with its request sent.
pub struct Connection {
    pub(crate) input: FrameReader<OwnedReadHalf>,
    pub(crate) output: OwnedWriteHalf,
}

impl Connection {
    /// Connects to the first node of the fabric that takes the connection, and asks.
    pub async fn open(fabric: &Fabric, request: Request) -> Result<Connection, ClientError> {
        let mut reason = String::from("it has no nodes");
        for socket in &fabric.sockets {
            match UnixStream::connect(socket).await {
                Ok(stream) => return Connection::ask(stream, request).await,
                Err(error) => reason = describe(socket, &error),
            }
        }
        Err(ClientError::Connection(format!("fabric {:?} does not answer: {reason}", fabric.name)))
    }

    async fn ask(stream: UnixStream, request: Request) -> Result<Connection, ClientError> {
        let (input, mut output) = stream.into_split();
        let asked =
            write_frame(&mut output, &ClientFrame::Open { version: VERSION, request }).await;
        match asked {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            // A node that has hung up may have said why.
            _ => Ok(Connection { input: FrameReader::new(input), output }),
        }
    }

    /// The next frame; the end of the stream is an error. A refusal is an error of its own.
    pub async fn next(&mut self) -> Result<ServerFrame, ClientError> {
        next_of(&mut self.input).await
    }

    /// The next frame, within the time that a node may take.
    async fn next_in_time(&mut self) -> Result<ServerFrame, ClientError> {
        self.next_within(ANSWER_SECONDS_MAX).await
    }

    async fn next_within(&mut self, limit: Duration) -> Result<ServerFrame, ClientError> {
        timeout(limit, self.next()).await.unwrap_or_else(|_| {
            let message = format!("the node did not answer within {} s", limit.as_secs());
            Err(ClientError::Connection(message))
        })
    }

    async fn collect<T>(
        self,
        take: impl Fn(ServerFrame) -> Option<Vec<T>>,
    ) -> Result<Vec<T>, ClientError> {
        self.collect_within(ANSWER_SECONDS_MAX, take).await
    }

    async fn collect_within<T>(
        mut self,
        limit: Duration,
        take: impl Fn(ServerFrame) -> Option<Vec<T>>,
    ) -> Result<Vec<T>, ClientError> {
        let mut list = Vec::new();
        loop {
            match self.next_within(limit).await? {
                ServerFrame::Done => return Ok(list),
                frame => list.extend(take(frame).ok_or_else(unexpected)?),
            }
            if list.len() > LIST_ENTRIES_MAX {
                return Err(ClientError::Connection("the node's list is too long".to_owned()));
            }
        }
    }
}

fn describe(socket: &Path, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => super::discovery::DENIED.to_owned(),
        _ => format!("{}: {error}", socket.display()),
    }
}

/// The next frame of a connection, as [`Connection::next`] gives it.
pub(crate) async fn next_of(
    input: &mut FrameReader<OwnedReadHalf>,
) -> Result<ServerFrame, ClientError> {
    match input.next().await? {
        Some(ServerFrame::Failed(error)) => Err(ClientError::Refused(error)),
        Some(frame) => Ok(frame),
        None => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
    }
}

pub(crate) fn unexpected() -> ClientError {
    ClientError::Connection("the node sent something unexpected".to_owned())
}

/// Resolves once a node of the fabric serves.
pub async fn ready(fabric: &Fabric) -> Result<(), ClientError> {
    let connection = Connection::open(fabric, Request::Ready).await?;
    connection.collect::<()>(|_| None).await.map(|_| ())
}

/// Lists the nodes by number.
pub async fn nodes(fabric: &Fabric) -> Result<Vec<NodeInfo>, ClientError> {
    list_nodes(fabric, Request::Nodes, ANSWER_SECONDS_MAX).await
}

/// Lists the nodes that have gone, by number.
pub async fn absent_nodes(fabric: &Fabric) -> Result<Vec<AbsentNode>, ClientError> {
    let connection = Connection::open(fabric, Request::AbsentNodes).await?;
    let take = |frame| if let ServerFrame::AbsentNodes(list) = frame { Some(list) } else { None };
    let mut nodes = connection.collect(take).await?;
    nodes.sort_by_key(|node| node.id.member());
    Ok(nodes)
}

/// Tells a node that it is about to be ended, with the programs that run there. Lists the nodes that wait for it to come back.
pub async fn rest(fabric: &Fabric) -> Result<Vec<NodeInfo>, ClientError> {
    list_nodes(fabric, Request::Rest, REST_SECONDS_MAX).await
}

async fn list_nodes(
    fabric: &Fabric,
    request: Request,
    limit: Duration,
) -> Result<Vec<NodeInfo>, ClientError> {
    let connection = Connection::open(fabric, request).await?;
    let take = |frame| if let ServerFrame::Nodes(list) = frame { Some(list) } else { None };
    let mut nodes = connection.collect_within(limit, take).await?;
    nodes.sort_by_key(|node| node.id.member());
    Ok(nodes)
}

/// Lists the processes by PID.
pub async fn processes(fabric: &Fabric) -> Result<Vec<ProcessInfo>, ClientError> {
    let connection = Connection::open(fabric, Request::Processes).await?;
    let take = |frame| if let ServerFrame::Processes(list) = frame { Some(list) } else { None };
    let mut processes = connection.collect(take).await?;
    processes.sort_by_key(|process| process.pid);
    Ok(processes)
}

/// Tells all that is known of a process.
pub async fn explain(fabric: &Fabric, pid: Pid) -> Result<Explanation, ClientError> {
    let connection = Connection::open(fabric, Request::Explain(pid)).await?;
    let take = |frame| match frame {
        ServerFrame::Explained(explanation) => Some(vec![*explanation]),
        _ => None,
    };
    connection.collect(take).await?.pop().ok_or_else(unexpected)
}

/// Sends a signal.
pub async fn kill(fabric: &Fabric, target: KillTarget, signal: u8) -> Result<(), ClientError> {
    let connection = Connection::open(fabric, Request::Kill { target, signal }).await?;
    connection.collect::<()>(|_| None).await.map(|_| ())
}

/// Moves a process.
pub async fn move_process(
    fabric: &Fabric,
    request: MoveRequest,
) -> Result<MoveOutcome, ClientError> {
    let mut connection = Connection::open(fabric, Request::Move(request)).await?;
    match connection.next_within(MOVE_SECONDS_MAX).await? {
        ServerFrame::Moved(outcome) => Ok(outcome),
        _ => Err(unexpected()),
    }
}

/// Has a node take no new programs, or take them again.
pub async fn drain(fabric: &Fabric, node: String, is_draining: bool) -> Result<(), ClientError> {
    let connection = Connection::open(fabric, Request::Drain { node, is_draining }).await?;
    connection.collect::<()>(|_| None).await.map(|_| ())
}

/// Tells the counts of a node, or of the one that answers, in Prometheus' text form.
pub async fn metrics(fabric: &Fabric, node: Option<String>) -> Result<String, ClientError> {
    let connection = Connection::open(fabric, Request::Metrics { node }).await?;
    let take = |frame| if let ServerFrame::Metrics(text) = frame { Some(vec![text]) } else { None };
    connection.collect(take).await?.pop().ok_or_else(unexpected)
}

/// Tells what a node still has of its log from an offset on; `None` if it does not answer.
pub async fn log(
    fabric: &Fabric,
    node: NodeId,
    offset: u64,
) -> Result<Option<LogPart>, ClientError> {
    let connection = Connection::open(fabric, Request::Log { node, offset }).await?;
    let take = |frame| if let ServerFrame::Log(part) = frame { Some(vec![part]) } else { None };
    Ok(connection.collect(take).await?.pop())
}

/// Lists or changes volumes.
pub async fn volumes(
    fabric: &Fabric,
    request: VolumeRequest,
) -> Result<Vec<VolumeInfo>, ClientError> {
    let mut connection = Connection::open(fabric, Request::Volumes(request)).await?;
    let mut volumes = Vec::new();
    loop {
        match connection.next_within(VOLUME_SECONDS_MAX).await? {
            ServerFrame::Volumes(list) => volumes.extend(list),
            ServerFrame::Done => return Ok(volumes),
            _ => return Err(unexpected()),
        }
    }
}

/// Lists or changes quotas.
pub async fn quotas(fabric: &Fabric, request: QuotaRequest) -> Result<Vec<QuotaInfo>, ClientError> {
    let connection = Connection::open(fabric, Request::Quotas(request)).await?;
    let take = |frame| if let ServerFrame::Quotas(list) = frame { Some(list) } else { None };
    connection.collect(take).await
}

/// Lists or changes limits on processes.
pub async fn limits(fabric: &Fabric, request: LimitRequest) -> Result<Vec<LimitInfo>, ClientError> {
    let connection = Connection::open(fabric, Request::Limits(request)).await?;
    let take = |frame| if let ServerFrame::Limits(list) = frame { Some(list) } else { None };
    connection.collect(take).await
}

/// Makes a directory of this machine, or what a connection leads to, a volume of the node that is asked.
pub async fn share(
    fabric: &Fabric,
    name: String,
    source: VolumeSource,
    shared: BorrowedFd<'_>,
) -> Result<(), ClientError> {
    let mut connection = open_with(fabric, Request::Share { name, source }, shared).await?;
    match connection.next_within(VOLUME_SECONDS_MAX).await? {
        ServerFrame::Done => Ok(()),
        _ => Err(unexpected()),
    }
}

/// Has connections to a listening socket of this machine led to a port of the fabric, as long as the answer lives.
pub async fn expose(
    fabric: &Fabric,
    port: u16,
    listener: BorrowedFd<'_>,
) -> Result<Exposed, ClientError> {
    open_with(fabric, Request::Expose { port }, listener).await.map(Exposed)
}

/// Has the node serve a connection of a user of this machine.
pub async fn introduce(
    fabric: &Fabric,
    user: User,
    his: BorrowedFd<'_>,
) -> Result<(), ClientError> {
    open_with(fabric, Request::Introduce(user), his).await.map(drop)
}

/// Asks for what a descriptor has to follow.
async fn open_with(
    fabric: &Fabric,
    request: Request,
    fd: BorrowedFd<'_>,
) -> Result<Connection, ClientError> {
    let mut connection = Connection::open(fabric, request).await?;
    match connection.next_in_time().await? {
        ServerFrame::TakesDescriptor => descriptor::send(connection.output.as_ref(), fd).await?,
        _ => return Err(unexpected()),
    }
    Ok(connection)
}

/// A port that is open to others.
pub struct Exposed(Connection);

impl Exposed {
    /// Waits until it is none any more, and returns why.
    pub async fn ended(mut self) -> ClientError {
        self.0.next().await.err().unwrap_or_else(unexpected)
    }
}

/// Events as they happen.
pub struct Events(Connection);

impl Events {
    /// Subscribes.
    pub async fn open(fabric: &Fabric) -> Result<Events, ClientError> {
        Connection::open(fabric, Request::Events).await.map(Events)
    }

    /// The next event, or `None` when the node ends the subscription.
    pub async fn next(&mut self) -> Result<Option<Event>, ClientError> {
        match self.0.next().await? {
            ServerFrame::Event(event) => Ok(Some(event)),
            ServerFrame::Done => Ok(None),
            _ => Err(unexpected()),
        }
    }
}

/// Sends a frame that follows the request.
pub(crate) async fn send(output: &mut OwnedWriteHalf, frame: &ClientFrame) -> io::Result<()> {
    write_frame(output, frame).await
}
