%% Behaviour that each registry under test implements.
-module(adapter).

%% Additional code paths for the nodes.
-callback paths() -> [file:filename()].
%% Runs on every node, before the nodes are connected.
-callback start() -> ok.
%% Whether the registry is connected to all of these nodes.
-callback ready([node()]) -> boolean().
%% Blocks until the registry considers the node down.
-callback await_down(node()) -> ok.
-callback register(Name :: binary(), pid()) -> ok | {error, term()}.
-callback unregister(Name :: binary(), pid()) -> ok | {error, term()}.
-callback whereis(Name :: binary()) -> pid() | undefined.
%% Number of names visible on this node. Must take constant time, because it is polled.
-callback count() -> non_neg_integer().
%% Process groups, for the registries that have them.
-callback join(Group :: binary(), pid()) -> ok | {error, term()}.
%% Number of memberships visible on this node.
-callback memberships() -> non_neg_integer().

-optional_callbacks([join/2, memberships/0]).
