//! A read that this node may do [by itself](crate::straight).

use super::{Mount, telling::Heard};
use crate::straight::BYTES_MIN;
use dunix_wire::files::{FileAnswer, FileCall, FileReply, FileRequest, StraightRead};

/// A smaller file has come from the authority sooner than it is found, opened and read here.
const FILE_BYTES_MIN: u64 = 1 << 20;

impl Mount {
    /// `None`: the request is to be asked as any other.
    pub(super) async fn read_straight(&self, request: &FileRequest) -> Option<Heard> {
        let FileRequest::Read { ino, offset, size: size @ BYTES_MIN.. } = *request else {
            return None;
        };
        let reader = self.files.reader()?;
        let known = self.held().leased.get(&ino).and_then(|lent| lent.attr);
        if known.is_some_and(|(attr, _)| attr.size < FILE_BYTES_MIN) {
            return None;
        }
        let engine = reader.engine().await?;
        let call = FileCall::Straight(StraightRead { ino, offset, size, engine });
        match self.call(&call, &[]).await {
            Ok((FileAnswer { result: Ok(FileReply::There(whereabouts)), .. }, _)) => {
                let data = reader.read(whereabouts, offset, size).await?;
                Some(Ok((FileAnswer::of(Ok(FileReply::Bytes)), data)))
            }
            heard => Some(heard),
        }
    }
}
