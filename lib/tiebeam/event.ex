defmodule Tiebeam.Event do
  @moduledoc """
  The events that subscribers of a cluster receive: see `Tiebeam.subscribe/1`.

      {:tiebeam, MyApp.Cluster, {:member, :up, %Tiebeam.Member{}}}

  Every message is `{:tiebeam, name, event}`, where `name` is the cluster's local name. Events come in the order in which this node learnt
  of them. A subscriber that calls `Tiebeam.members/1` after it subscribed misses nothing.

  A process on another node, BEAM or Rust, subscribes with `GenServer.call({:tiebeam, node}, {:subscribe, self()})`. In its messages
  `name` is the identity of the cluster, a string. It misses events while the link to it is busy, and then gets their number:
  `{:missed, count}`.

  If `:telemetry` is in the code path, every event is also executed as a telemetry event: `Tiebeam.Telemetry` lists them.
  """

  alias Tiebeam.Member

  @typedoc "The message in a subscriber's mailbox."
  @type message :: {:tiebeam, name :: atom | String.t(), t}

  @typedoc """
  - `{:member, :up, member}` - a member has joined, or is back.
  - `{:member, :suspect, member}` - the member does not answer. It is declared dead unless something is heard of it in time.
  - `{:member, :recovered, member}` - a suspect is alive after all.
  - `{:member, :updated, member}` - the member has new metadata.
  - `{:member, :down, member}` - the member is gone without leaving. A restart of a node is `:down` of the old creation, then `:up` of the
    new one.
  - `{:member, :left, member}` - the member has left the cluster. After `Tiebeam.leave/1` this comes for this node and all others.
  - `{:contested, member, reason}` - a member seems dead, but what this node knows does not suffice to close its
    connection. It stays listed as a suspect, and its connection decides (OTP's net ticks).
  - `{:conflict, member, creation}` - two running nodes have the same name. `member` is kept for as long as it answers; `creation` is the
    creation of the other node.
  - `{:refused, node, cluster}` - the connected node `node` is in another cluster, whose identity is `cluster`. Both sides get this event,
    once per connection.
  - `{:stalled, milliseconds}` - this node itself stalled: its timers were late by this time. Verdicts were postponed.
  - `{:health, multiplier}` - how well this node keeps up; see `t:Tiebeam.health/0`.
  - `{:group, condition}` - the condition of this node's part in the group that agrees on a leader became bad, or good again; see
    `t:Tiebeam.group_condition/0`. Missing voters are reported after five seconds, and then every minute. Changes of the leader go to the
    subscribers of `Tiebeam.Leader`.
  - `{:broadcast, node, binary}` - the member `node` sent a broadcast; see `Tiebeam.broadcast/2`.
  - `{:missed, count}` - only for processes of other nodes: this many events were not sent, because the link was busy.
  """
  @type t ::
          {:member, :up | :suspect | :recovered | :updated | :down | :left, Member.t()}
          | {:contested, Member.t(), contest}
          | {:conflict, Member.t(), creation :: non_neg_integer}
          | {:refused, node, cluster :: String.t()}
          | {:stalled, milliseconds :: non_neg_integer}
          | {:health, multiplier :: pos_integer}
          | {:group, Tiebeam.group_condition()}
          | {:broadcast, node, binary}
          | {:missed, count :: pos_integer}

  @typedoc """
  The reason why a verdict was not carried out.

  - `:off` - the option `:evict` is off.
  - `:minority` - this node sees no majority of the members that were last connected together: it may be cut off itself.
  - `:heard` - the member's connection carried data since the suspicion began.
  - `:unhealthy` - this node itself is slow, or stalled lately.
  - `:unreachable` - the member is a node without the package and is not connected to this one, so it cannot be told.
  - `:alone` - the member is a node without the package, and fewer than two members found that it does not answer.
  """
  @type contest :: :off | :minority | :heard | :unhealthy | :unreachable | :alone

  @doc false
  # Returns the event for a notice of the core, or `nil` if subscribers do not get it. `{:leader, ...}` goes to its own subscribers.
  @spec from_notice(
          Tiebeam.Native.notice()
          | Tiebeam.Leadership.Driver.notice()
          | Tiebeam.Reporter.unreached()
        ) ::
          t | {:leader, node | nil, term :: non_neg_integer} | nil
  def from_notice({change, %Member{} = member})
      when change in [:up, :suspect, :recovered, :updated, :down, :left],
      do: {:member, change, member}

  def from_notice({change, %Member{}}) when change in [:refreshed, :forgotten], do: nil
  def from_notice({:ignored, _node, _why}), do: nil
  def from_notice({:foreign_group, _node}), do: nil
  def from_notice({:log, _level, _text, _metadata}), do: nil
  def from_notice({:unreached, _node, _why}), do: nil
  def from_notice({:old_copy, _node, _missing}), do: nil
  def from_notice({:group_stopped, _why}), do: nil
  def from_notice({:group, condition, _text}), do: {:group, condition}
  def from_notice(notice), do: notice
end
