//! The components of a node.
//!
//! Only `node`, which routes requests to the components, uses this type. Each component receives
//! only its own dependencies, so its signature lists them.

use std::sync::Arc;

use crate::api::Executor;
use crate::context::Context;
use crate::controllers::backup::holder::Holder;
use crate::controllers::erasure::Erasure;
use crate::controllers::hibernation::Hibernation;
use crate::controllers::moves::Moves;
use crate::controllers::profiles::Profiles;
use crate::controllers::runner::Runner;
use crate::controllers::safety::Safety;
use crate::controllers::scrub::Scrub;
use crate::controllers::usage::Usage;
use crate::controllers::users::progress::DeletionScans;
use crate::groups::Groups;
use crate::groups::group::sequence::Sequences;
use crate::groups::recovery::survivors::choice::Choices;
use crate::groups::recovery::survivors::old_stores::OldStores;
use crate::groups::timers::Timers;
use crate::health::recovery::Recovery;
use crate::rpc::handlers::Provides;
use crate::witness::Witness;

pub(crate) struct Services {
    pub(crate) ctx: Arc<Context>,
    pub(crate) runner: Runner,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) witness: Arc<Witness>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) hibernation: Arc<Hibernation>,
    pub(crate) erasure: Arc<Erasure>,
    pub(crate) safety: Arc<Safety>,
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) backup: Arc<Holder>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) deletion_scans: Arc<DeletionScans>,
    pub(crate) profiles: Arc<Profiles>,
    pub(crate) choices: Arc<Choices>,
    pub(crate) old_stores: Arc<OldStores>,
}

impl Services {
    pub(crate) fn new(
        recovery: Arc<Recovery>,
        witness: Arc<Witness>,
        sequences: Sequences,
        executor: Arc<dyn Executor>,
    ) -> Arc<Services> {
        let ctx = Arc::clone(&witness.ctx);
        let timers = Arc::new(Timers::new(executor));
        let groups = Groups::new(&ctx, &recovery, &witness, &timers, sequences);
        let hibernation = Hibernation::new(&groups, &recovery);
        let safety = Safety::new(&groups, &recovery, &hibernation);
        Arc::new(Services {
            runner: Runner::new(&ctx),
            erasure: Erasure::new(&groups, &recovery, &witness),
            scrub: Scrub::new(&groups, &recovery, &hibernation, &safety),
            moves: Moves::new(&groups),
            backup: Holder::new(&groups, &recovery),
            usage: Usage::new(&groups),
            deletion_scans: Arc::default(),
            profiles: Profiles::new(&ctx),
            choices: Arc::new(Choices::new(&witness)),
            old_stores: OldStores::new(&witness, &recovery),
            ctx,
            recovery,
            witness,
            groups,
            hibernation,
            safety,
        })
    }
}

/// Lets the handlers of peer requests receive these fields.
macro_rules! provide {
    ($($field:ident: $component:ty),*) => {$(
        impl Provides<$component> for Services {
            fn component(self: &Arc<Self>) -> &Arc<$component> {
                &self.$field
            }
        }
    )*};
}

provide!(ctx: Context, witness: Witness, groups: Groups, hibernation: Hibernation, erasure: Erasure, profiles: Profiles);
provide!(safety: Safety);
provide!(moves: Moves, backup: Holder, choices: Choices, old_stores: OldStores, usage: Usage, scrub: Scrub);
provide!(deletion_scans: DeletionScans);

impl Provides<Services> for Services {
    fn component(self: &Arc<Self>) -> &Arc<Services> {
        self
    }
}
