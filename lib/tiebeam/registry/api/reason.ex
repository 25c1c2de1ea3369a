defmodule Tiebeam.Registry.API.Reason do
  @moduledoc false
  # Formats registry errors.

  alias Tiebeam.{Error, Registry}

  @spec describe(Registry.error() | {:not_theirs, pid, node}) :: String.t()
  def describe({:invalid_name, reason}), do: reason
  def describe({:invalid_scope, reason}), do: reason

  def describe({:too_long, part, bytes, limit}),
    do: "#{part} too long: #{bytes} bytes, the limit is #{limit}"

  def describe({:not_local, pid, node}),
    do: "not a local process: #{inspect(pid)} runs on #{node}; register it there"

  def describe({:scope_full, limit}),
    do: "scope full: this node is at its limit of #{limit} entries; raise :entries_per_scope"

  def describe({:scopes_full, limit}),
    do: "too many scopes: this node is at its limit of #{limit}"

  def describe({:full, limit}), do: "registry full: this node is at its limit of #{limit} entries"

  def describe({:not_theirs, pid, node}),
    do:
      "not permitted: #{inspect(pid)} runs on #{node}; " <>
        "only that node can remove its names and memberships"

  def describe({:noconnection, node}), do: "#{node} is not connected"

  def describe({:too_many_guests, limit}),
    do: "too many remote processes: this node monitors at most #{limit}"

  def describe(:noproc), do: "the process has exited"
  def describe(:left), do: Exception.message(%Error{reason: :left})
  def describe({:taken, pid}), do: "the name is taken by #{inspect(pid)}"
  def describe(:unknown), do: "no such entry, or the outcome is unknown"

  def describe({:not_founded, missing}) when is_list(missing),
    do: "Raft group not bootstrapped yet; missing voters: #{Enum.join(missing, ", ")}"

  def describe({:not_founded, count}),
    do: "Raft group not bootstrapped yet; waiting for #{count} more nodes"

  def describe({:no_replica, limit}),
    do: "this node is not a replica: the Raft group is at its limit of #{limit} members"

  def describe(:no_quorum),
    do: "failed to reach a quorum in time, or the Raft group does not exist yet"

  def describe({:no_group, text}), do: text
  def describe(reason), do: "rejected by the Raft group: #{inspect(reason)}"
end
