defmodule Tiebeam.Registry.Reason do
  @moduledoc false
  # Formats registry errors.

  alias Tiebeam.{Error, Leadership, Registry}

  @spec describe(Registry.error() | {:not_theirs, pid, node}) :: String.t()
  def describe({:invalid_name, why}), do: why
  def describe({:invalid_scope, why}), do: why

  def describe({:too_long, part, bytes, limit}),
    do: "the #{part} has #{bytes} bytes, the limit is #{limit}"

  def describe({:not_local, pid, node}),
    do: "#{inspect(pid)} is a process of #{node}: register it there"

  def describe({:scope_full, limit}),
    do:
      "this node has #{limit} entries in the scope, which is its limit (the option :entries_per_scope)"

  def describe({:scopes_full, limit}), do: "this node uses #{limit} scopes, which is its limit"
  def describe({:full, limit}), do: "this node has #{limit} entries, which is its limit"

  def describe({:not_theirs, pid, node}),
    do:
      "#{inspect(pid)} is a process of #{node}: only that node takes its names and memberships away"

  def describe({:noconnection, node}), do: "#{node} is not connected"

  def describe({:too_many_guests, limit}),
    do: "this node watches #{limit} processes of others, which is its limit"

  def describe(:noproc), do: "the process has ended"
  def describe(:left), do: Exception.message(%Error{reason: :left})
  def describe({:taken, pid}), do: "the name is taken by #{inspect(pid)}"
  def describe(:unknown), do: "there is no such entry, or it is not known what became of it"

  def describe({:not_founded, missing}) when is_list(missing),
    do: "the group is not founded yet: these voters are missing: #{Enum.join(missing, ", ")}"

  def describe({:not_founded, count}),
    do: "the group is not founded yet: #{count} more nodes are expected"

  def describe({:no_replica, limit}),
    do: "the group has #{limit} members, which is the limit, and this node is none of them"

  def describe(:no_quorum),
    do: "no majority of the voters could be reached in time, or there is no group yet"

  def describe(:no_group) do
    {:no_group, what_to_do} = Leadership.no_group()
    "this node takes no part in a group: " <> what_to_do
  end

  def describe({:no_group, text}), do: text
  def describe(reason), do: "the group refused it: #{inspect(reason)}"
end
