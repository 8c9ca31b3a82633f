//! The command for quotas.

use super::{ListArgs, size};
use clap::{ArgGroup, Args};
use dunix_wire::quotas::UNLIMITED;

/// Limit how much of the tree, or of a volume, the files of a user or all together may take
///
/// Files count for their owners, as du counts them; of the tree, only those that were made or written in the fabric. What would take more than
/// is left fails with EDQUOT, on whichever node, and for root's files, too. df shows the quota of all together as the size. Quotas are
/// kept with the volume's files. Without --size and --files they are listed.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("limit").multiple(true).conflicts_with_all(["json", "watch"]))]
#[command(after_long_help = "\
Examples:
  dunix quota                                     the quotas, and what is used
  dunix quota alice --size 20G --files 500000     a user's files in the tree
  dunix quota --volume data --size 1T             all files of a volume
  dunix quota alice --size none                   no such limit any more")]
pub struct QuotaArgs {
    /// Whose files: a name of the fabric's /etc/passwd, or a number [default: all users' together]
    #[arg(requires = "limit")]
    pub user: Option<String>,
    /// A volume of `dunix volume ls` [default: the tree]
    #[arg(long, value_name = "NAME", requires = "limit")]
    pub volume: Option<String>,
    /// The most bytes, such as 20G, or none
    #[arg(long, value_name = "BYTES", group = "limit", value_parser = bytes)]
    pub size: Option<u64>,
    /// The most files, directories and others, or none
    #[arg(long, value_name = "N", group = "limit", value_parser = files)]
    pub files: Option<u64>,
    #[command(flatten)]
    pub list: ListArgs,
}

fn bytes(text: &str) -> Result<u64, String> {
    if text == "none" { Ok(UNLIMITED) } else { size(text).map_err(|what| what + ", or none") }
}

fn files(text: &str) -> Result<u64, String> {
    match text {
        "none" => Ok(UNLIMITED),
        _ => text.parse().map_err(|_| "expected a number, or none".to_owned()),
    }
}
