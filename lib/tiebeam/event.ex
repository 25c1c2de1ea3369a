defmodule Tiebeam.Event do
  @moduledoc """
  The events sent to cluster subscribers. See `Tiebeam.subscribe/1`.

      {:tiebeam, MyApp.Cluster, {:member, :up, %Tiebeam.Member{}}}

  Every message is `{:tiebeam, name, event}`, where `name` is the cluster's local name. Events
  arrive in the order in which this node observed them. To miss no change, subscribe first and
  then call `Tiebeam.members/1`.

  When a member's `:down` or `:left` event arrives, its names and group memberships are no longer
  listed, unless it has returned. Its strong names remain until its session ends. For a member with
  many entries, the event waits for their removal, and up to 4,096 later events wait behind it.
  `Tiebeam.members/1`, telemetry and the events of `Tiebeam.Leader` do not wait.

  A process on another BEAM or Rust node subscribes with
  `GenServer.call({:tiebeam, node}, {:subscribe, self()})`. In its messages, `name` is the cluster
  identity, a string. Events are dropped while the connection to it is busy, after which it
  receives `{:missed, count}`.

  If `:telemetry` is in the code path, every event is also emitted as a telemetry event. See
  `Tiebeam.Telemetry`.
  """

  alias Tiebeam.Member

  @typedoc "The message in a subscriber's mailbox."
  @type message :: {:tiebeam, name :: atom | String.t(), t}

  @typedoc """
  - `{:member, :up, member}` - a member joined or rejoined.
  - `{:member, :suspect, member}` - the member is unresponsive. It is declared dead unless it is
    heard from in time.
  - `{:member, :recovered, member}` - a suspect member is alive.
  - `{:member, :updated, member}` - the member's metadata changed.
  - `{:member, :down, member}` - the member went down without leaving. A node restart appears as
    `:down` for the old creation, then `:up` for the new one.
  - `{:member, :left, member}` - the member left gracefully. After `Tiebeam.leave/1`, this is sent
    for this node and all others.
  - `{:contested, member, reason}` - a member seems dead, but this node lacks the evidence to
    evict it. It stays suspect, and OTP's net ticks decide.
  - `{:conflict, member, creation}` - two running nodes have the same name. `member` is kept for
    as long as it responds. `creation` identifies the other node.
  - `{:refused, node, cluster}` - the connected `node` belongs to another cluster, with the
    identity `cluster`. Sent on both sides, once per connection.
  - `{:stalled, milliseconds}` - this node stalled, and its timers fired late by this much. Death
    verdicts were postponed.
  - `{:health, multiplier}` - the local health multiplier. See `t:Tiebeam.health/0`.
  - `{:group, condition}` - this node's Raft status degraded or recovered. See
    `t:Tiebeam.group_condition/0`. Missing voters are reported after five seconds, then every
    minute. Leader changes go to the subscribers of `Tiebeam.Leader`.
  - `{:broadcast, node, binary}` - the member `node` sent a broadcast. See `Tiebeam.broadcast/2`.
  - `{:missed, count}` - this many events were dropped because the connection was busy. Remote
    subscribers only.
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
  Why a member that seems dead was not evicted.

  - `:off` - the `:evict` option is disabled.
  - `:minority` - this node sees no majority of the members that were last connected together, so
    it may itself be partitioned.
  - `:heard` - data has arrived on the member's connection since the suspicion began.
  - `:unhealthy` - this node is slow, or stalled recently.
  - `:unreachable` - the member is a node without the package and is not connected to this one, so
    it cannot be notified.
  - `:alone` - the member is a node without the package, and fewer than two members found it
    unresponsive.
  """
  @type contest :: :off | :minority | :heard | :unhealthy | :unreachable | :alone

  @doc false
  # Converts a core notice to an event, or to `nil` if it is not published. `{:leader, ...}` has
  # its own subscribers.
  @spec from_notice(
          Tiebeam.Native.notice()
          | Tiebeam.Raft.Driver.notice()
          | Tiebeam.Server.Reporter.unreached()
        ) ::
          t | {:leader, node | nil, term :: non_neg_integer} | nil
  def from_notice({change, %Member{} = member})
      when change in [:up, :suspect, :recovered, :updated, :down, :left],
      do: {:member, change, member}

  def from_notice({change, %Member{}}) when change in [:refreshed, :forgotten], do: nil
  def from_notice({:ignored, _node, _reason}), do: nil
  def from_notice({:foreign_group, _node}), do: nil
  def from_notice({:log, _level, _text, _metadata}), do: nil
  def from_notice({:unreached, _node, _reason}), do: nil
  def from_notice({:old_copy, _node, _missing}), do: nil
  def from_notice({:group_stopped, _reason}), do: nil
  def from_notice({:group, condition, _text}), do: {:group, condition}
  def from_notice(notice), do: notice
end
