//! Creates the community, and starts its users and visitors.

use accord_jepsen::run::Say;

use super::backend::Backend;
use super::crowd::{Command, Role, Setup};
use super::group::Group;
use super::layout::Layout;
use super::populate::populate;
use super::tally::Summary;
use super::{Error, Program, Settings, visitors};

/// Dropping it ends all activity.
pub struct Residents {
    pub users: Group,
    visitors: Option<Group>,
}

impl Residents {
    /// Returns when all users are connected and active.
    pub async fn start(
        settings: &Settings,
        program: &Program,
        backend: &mut Backend,
        say: Say<'_>,
    ) -> Result<Self, Error> {
        let layout = Layout::community(settings.users, settings.servers);
        let people = populate(backend, &layout, say).await?;
        let guests = match program.visits_per_second {
            Some(rate) => Some(Box::pin(visitors::invite(backend, &people, rate)).await?),
            None => None,
        };
        let start = |people, role| {
            let setup = Setup {
                site: backend.site.clone(),
                people,
                role,
                client: program.client,
                seed: settings.seed,
            };
            Group::start(&settings.generator, setup)
        };
        let role = Role::Community(settings.posts_per_second / settings.users as f64);
        let mut users = start(people, role).await?;
        users.perform(Command::Connect).await?;
        users.perform(Command::Begin).await?;
        let mut visitors = None;
        if let Some(guests) = guests {
            let group = visitors.insert(start(guests, Role::Visitors).await?);
            group.perform(Command::Begin).await?;
        }
        Ok(Self { users, visitors })
    }

    /// Returns what the visitors have seen since the previous call, if there are any.
    pub async fn report_visitors(&mut self) -> Result<Option<Summary>, Error> {
        match &mut self.visitors {
            Some(group) => group.perform(Command::Report).await.map(Some),
            None => Ok(None),
        }
    }
}
