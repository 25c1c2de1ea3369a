defmodule Tiebeam.Placement.Lease do
  @moduledoc false
  # A claim's current fencing token, shared by the local processes that work under it. Checking it
  # sends no message, so the result is correct immediately after a stall. `nil` stands for work
  # without a Raft claim, and is always valid.

  alias Tiebeam.{Leader, Table}

  @type t :: {Tiebeam.name(), :atomics.atomics_ref()}

  @spec new(Tiebeam.name(), Leader.token() | nil) :: t | nil
  def new(_cluster, nil), do: nil

  def new(cluster, token) do
    lease = {cluster, :atomics.new(1, signed: false)}
    put_token(lease, token)
    lease
  end

  @doc "Replaces the token after the claim was reacquired."
  @spec put_token(t, Leader.token()) :: :ok
  def put_token({_cluster, cell}, token), do: :atomics.put(cell, 1, token)

  @spec cluster(t) :: Tiebeam.name()
  def cluster({cluster, _cell}), do: cluster

  @spec token(t | nil) :: Leader.token() | nil
  def token(nil), do: nil
  def token({_cluster, cell}), do: :atomics.get(cell, 1)

  @doc "Returns whether this node's session lease covers the token."
  @spec valid?(t | nil) :: boolean
  def valid?(nil), do: true
  def valid?({cluster, _cell} = lease), do: Table.Raft.covers?(cluster, token(lease))

  @doc "Returns the polling interval for an invalid lease, in milliseconds."
  @spec poll_interval() :: pos_integer
  def poll_interval, do: 20
end
