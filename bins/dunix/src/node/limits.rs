//! Limits on processes as the admin socket shows them: users have names.

use super::users::Users;
use dunix_admin_api::{AdminError, ErrorKind, LimitInfo, LimitRequest, ProcessInfo};
use dunix_processes::{Processes, Subject};

/// Lists or changes limits; only a list answers with any.
pub(super) async fn answer(
    processes: &Processes,
    users: &Users,
    running: Vec<ProcessInfo>,
    request: LimitRequest,
) -> Result<Vec<LimitInfo>, AdminError> {
    match request {
        LimitRequest::List => {
            let limits = processes.limits().await.map_err(|_| unanswered())?;
            let show = |(subject, limit)| show(subject, limit, users, &running);
            Ok(limits.into_iter().map(show).collect())
        }
        LimitRequest::Set { user, processes: limit } => {
            let subject = match user {
                None => Subject::All,
                Some(user) => Subject::User(users.number_of(&user)?),
            };
            processes.set_limit(subject, limit).await.map_err(|_| unanswered())?;
            Ok(Vec::new())
        }
    }
}

fn unanswered() -> AdminError {
    let message = "the node that has the limits does not answer, or cannot keep another one";
    AdminError::new(ErrorKind::NodeUnreachable, message)
}

fn show(subject: Subject, limit: u32, users: &Users, running: &[ProcessInfo]) -> LimitInfo {
    let uid = match subject {
        Subject::All => None,
        Subject::User(uid) => Some(uid),
    };
    let counted = running.iter().filter(|process| uid.is_none_or(|uid| process.uid == uid)).count();
    let processes = u32::try_from(counted).unwrap_or(u32::MAX);
    LimitInfo { uid, user: uid.and_then(|uid| users.name_of(uid)), processes, limit }
}
