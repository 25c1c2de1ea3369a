//! The manual, for both languages.
//!
//! | group | pages |
//! |---|---|
//! | Introduction | [`why`], [`getting_started`], [`concepts`] |
//! | Features | [`registry`], [`discovery`], [`services`], [`distributing_work`], [`changing_children`] |
//! | Guides | [`rust_application`], [`porting`], [`messages`], [`testing`], [`existing_cluster`], [`phoenix`], [`phoenix_pubsub`], [`gen_stage`], [`recipes`], [`migrating`] |
//! | Production | [`without_voters`], [`deploying`], [`kubernetes`], [`operations`], [`networking`], [`monitoring`], [`troubleshooting`], [`upgrading`] |
//! | Only with Raft | [`raft`], [`mixed_cluster`], [`witness`], [`bootstrap`], [`storage`], [`recovery`] |
//! | Reference | [`configuration`], [`command_line`], [`limits`], [`benchmarks`] |

// The pages link to each other by file name, which works in a repository and in ExDoc. The first
// definition of a link wins, so these definitions redirect the links to the modules.
macro_rules! guide {
    ($name:ident, $text:literal) => {
        #[doc = "[why]: crate::guide::why"]
        #[doc = "[getting_started]: crate::guide::getting_started"]
        #[doc = "[concepts]: crate::guide::concepts"]
        #[doc = "[services]: crate::guide::services"]
        #[doc = "[registry]: crate::guide::registry"]
        #[doc = "[raft]: crate::guide::raft"]
        #[doc = "[distributing_work]: crate::guide::distributing_work"]
        #[doc = "[changing_children]: crate::guide::changing_children"]
        #[doc = "[discovery]: crate::guide::discovery"]
        #[doc = "[rust_application]: crate::guide::rust_application"]
        #[doc = "[porting]: crate::guide::porting"]
        #[doc = "[messages]: crate::guide::messages"]
        #[doc = "[testing]: crate::guide::testing"]
        #[doc = "[existing_cluster]: crate::guide::existing_cluster"]
        #[doc = "[phoenix]: crate::guide::phoenix"]
        #[doc = "[phoenix_pubsub]: crate::guide::phoenix_pubsub"]
        #[doc = "[gen_stage]: crate::guide::gen_stage"]
        #[doc = "[recipes]: crate::guide::recipes"]
        #[doc = "[migrating]: crate::guide::migrating"]
        #[doc = "[without_voters]: crate::guide::without_voters"]
        #[doc = "[deploying]: crate::guide::deploying"]
        #[doc = "[kubernetes]: crate::guide::kubernetes"]
        #[doc = "[mixed_cluster]: crate::guide::mixed_cluster"]
        #[doc = "[witness]: crate::guide::witness"]
        #[doc = "[bootstrap]: crate::guide::bootstrap"]
        #[doc = "[operations]: crate::guide::operations"]
        #[doc = "[recovery]: crate::guide::recovery"]
        #[doc = "[networking]: crate::guide::networking"]
        #[doc = "[storage]: crate::guide::storage"]
        #[doc = "[monitoring]: crate::guide::monitoring"]
        #[doc = "[troubleshooting]: crate::guide::troubleshooting"]
        #[doc = "[unreadable]: crate::guide::changing_children#a-state-that-cannot-be-read"]
        #[doc = "[upgrading]: crate::guide::upgrading"]
        #[doc = "[configuration]: crate::guide::configuration"]
        #[doc = "[command_line]: crate::guide::command_line"]
        #[doc = "[limits]: crate::guide::limits"]
        #[doc = "[benchmarks]: crate::guide::benchmarks"]
        #[doc = "[backups]: crate::guide::storage#backups"]
        #[doc = "[busy_nodes]: crate::guide::limits#leases-on-a-busy-node"]
        #[doc = "[changing_settings]: crate::guide::deploying#changing-settings"]
        #[doc = "[claims]: crate::guide::concepts#claims-sessions-and-leases"]
        #[doc = "[crypto_providers]: crate::guide::networking#crypto-providers"]
        #[doc = "[disk_failures]: crate::guide::storage#disk-failures"]
        #[doc = "[end_wait]: crate::guide::bootstrap#ending-the-wait"]
        #[doc = "[epmd]: crate::guide::networking#epmd"]
        #[doc = "[eval_tasks]: crate::guide::deploying#tasks-and-short-lived-clones"]
        #[doc = "[failover]: crate::guide::operations#failover-times"]
        #[doc = "[first_deploy]: crate::guide::deploying#the-first-deploy"]
        #[doc = "[fly]: crate::guide::deploying#recipes"]
        #[doc = "[forks]: crate::guide::witness#failover-of-the-database"]
        #[doc = "[groups]: crate::guide::recovery#two-groups"]
        #[doc = "[halted]: crate::guide::recovery#a-halted-state-machine"]
        #[doc = "[http_hosts]: crate::guide::networking#a-client-without-the-cookie"]
        #[doc = "[identity]: crate::guide::raft#voters"]
        #[doc = "[limit_waits]: crate::guide::bootstrap#limiting-the-waits"]
        #[doc = "[locks]: crate::guide::raft#locks"]
        #[doc = "[lost_quorum]: crate::guide::recovery#lost-quorum"]
        #[doc = "[machine_state]: crate::guide::changing_children#a-new-state-of-a-state-machine"]
        #[doc = "[members]: crate::guide::concepts#members"]
        #[doc = "[metrics]: crate::guide::monitoring#metrics"]
        #[doc = "[on_demand]: crate::guide::services#calls-without-the-application"]
        #[doc = "[platforms]: crate::guide::deploying#recipes"]
        #[doc = "[pools]: crate::guide::distributing_work#pools"]
        #[doc = "[process_groups]: crate::guide::registry#process-groups"]
        #[doc = "[remote_services]: crate::guide::services#remote-services"]
        #[doc = "[replace_voter]: crate::guide::recovery#replacing-a-voter"]
        #[doc = "[reset]: crate::guide::recovery#resetting-a-node"]
        #[doc = "[rings]: crate::guide::distributing_work#rings"]
        #[doc = "[rollbacks]: crate::guide::kubernetes#rollbacks"]
        #[doc = "[second_voter]: crate::guide::raft#when-a-node-joins"]
        #[doc = "[shell]: crate::guide::getting_started#run-without-a-name"]
        #[doc = "[shutdown]: crate::guide::operations#shutdown-time"]
        #[doc = "[stateful_set]: crate::guide::kubernetes#kubernetes-statefulset"]
        #[doc = "[status]: crate::guide::operations#status"]
        #[doc = "[strong_names]: crate::guide::registry#strong-names"]
        #[doc = "[supervision_tree]: crate::guide::deploying#the-supervision-tree"]
        #[doc = "[suspension]: crate::guide::distributing_work#suspension"]
        #[doc = "[tls]: crate::guide::networking#tls"]
        #[doc = "[traffic]: crate::guide::monitoring#when-a-node-gets-traffic"]
        #[doc = "[unmerged]: crate::guide::recovery#groups-that-do-not-merge"]
        #[doc = "[unready]: crate::guide::bootstrap#platforms-that-list-only-ready-nodes"]
        #[doc = "[values]: crate::guide::configuration#values-from-the-environment"]
        #[doc = "[voter_stops]: crate::guide::raft#when-a-voter-stops"]
        #[doc = ""]
        // Only rustdoc reads the page, so editing it does not rebuild the crate.
        #[cfg_attr(any(doc, doctest), doc = include_str!($text))]
        pub mod $name {}
    };
}

guide!(why, "guide/why.md");
guide!(getting_started, "guide/getting_started.md");
guide!(concepts, "guide/concepts.md");
guide!(services, "guide/services.md");
guide!(registry, "guide/registry.md");
guide!(raft, "guide/raft.md");
guide!(distributing_work, "guide/distributing_work.md");
guide!(changing_children, "guide/changing_children.md");
guide!(discovery, "guide/discovery.md");
guide!(rust_application, "guide/rust_application.md");
guide!(porting, "guide/porting.md");
guide!(messages, "guide/messages.md");
guide!(testing, "guide/testing.md");
guide!(existing_cluster, "guide/existing_cluster.md");
guide!(phoenix, "guide/phoenix.md");
guide!(phoenix_pubsub, "guide/phoenix_pubsub.md");
guide!(gen_stage, "guide/gen_stage.md");
guide!(recipes, "guide/recipes.md");
guide!(migrating, "guide/migrating.md");
guide!(without_voters, "guide/without_voters.md");
guide!(deploying, "guide/deploying.md");
guide!(kubernetes, "guide/kubernetes.md");
guide!(mixed_cluster, "guide/mixed_cluster.md");
guide!(witness, "guide/witness.md");
guide!(bootstrap, "guide/bootstrap.md");
guide!(operations, "guide/operations.md");
guide!(recovery, "guide/recovery.md");
guide!(networking, "guide/networking.md");
guide!(storage, "guide/storage.md");
guide!(monitoring, "guide/monitoring.md");
guide!(troubleshooting, "guide/troubleshooting.md");
guide!(upgrading, "guide/upgrading.md");
guide!(configuration, "guide/configuration.md");
guide!(command_line, "guide/command_line.md");
guide!(limits, "guide/limits.md");
guide!(benchmarks, "guide/benchmarks.md");
