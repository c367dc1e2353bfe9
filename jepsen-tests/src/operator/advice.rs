//! Finds the advice in a line that a node printed.

/// The operator follows the first kind that any node gives.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Advice {
    RestoreAgain(u64),
    /// Restore `others` as `node` was restored, or wipe and rejoin `node`.
    FinishRestore {
        node: u64,
        others: Vec<u64>,
    },
    Add(u64),
    Join(u64),
    /// Rejoin all other nodes, so that this node's recovered copy becomes authoritative.
    FinishRecovery(u64),
    Rejoin(u64),
    RestoreAll,
    Recover,
    RecoverChannels(u64),
    Rebalance,
    Resume,
}

impl Advice {
    /// `speaker` is the node that "this node" refers to.
    pub fn parse(speaker: u64, line: &str) -> Option<Self> {
        let has = |words| line.contains(words);
        let subject = |predicate| nodes(line.split_once(predicate)?.0).pop();
        if let Some((before, _)) = line.split_once("not from this restore") {
            let others = nodes(before.rsplit_once("The data of")?.1);
            return Some(Self::FinishRestore {
                node: speaker,
                others,
            });
        }
        Some(match () {
            () if has("`accord restore` again") => Self::RestoreAgain(speaker),
            () if has("restore all nodes again") => Self::RestoreAll,
            () if has("`accord cluster add`") => Self::Add(subject(" is not in the cluster")?),
            () if has("--join`") => Self::Join(subject(" --join`")?),
            () if has("`accord rejoin` for them") => {
                Self::FinishRecovery(subject(" runs on data")?)
            }
            () if has("`accord rejoin` there") => {
                let awaited = line.split_once("waits for the data of")?.1;
                Self::Rejoin(*nodes(&awaited.replace("nodes", "node")).first()?)
            }
            () if has("`accord rejoin") => {
                let command = line.split_once("`accord rejoin")?.1.split('`').next()?;
                Self::Rejoin(nodes(command).pop().unwrap_or(speaker))
            }
            () if has("`accord recover --channels`") => Self::RecoverChannels(speaker),
            () if has("`accord recover`") => Self::Recover,
            () if has("`accord cluster rebalance`") => Self::Rebalance,
            () if has("`accord cluster resume`") => Self::Resume,
            () => return None,
        })
    }
}

/// Returns each number that follows the word "node".
fn nodes(text: &str) -> Vec<u64> {
    let number = |rest: &str| {
        rest.split(|it: char| !it.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    };
    text.split("node ").skip(1).filter_map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_its_nodes() {
        let parse = |line| Advice::parse(1, line);
        assert_eq!(parse("node 2 is down"), None);
        assert_eq!(
            parse("node 2 refuses: run `accord rejoin --config FILE --node 3`"),
            Some(Advice::Rejoin(3))
        );
        assert_eq!(
            parse("run `accord rejoin` for it; otherwise do so for node 2"),
            Some(Advice::Rejoin(1))
        );
        assert_eq!(
            parse(
                "waiting for node 4. The data of node 2 and node 3 is not from this restore. Or `accord rejoin`"
            ),
            Some(Advice::FinishRestore {
                node: 1,
                others: vec![2, 3]
            })
        );
    }
}
