defmodule Tiebeam.Placement.Lease do
  @moduledoc false
  # A claim's current fencing token, shared by the local processes that work under it. Checking it
  # sends no message, so the result is correct immediately after a stall. `nil` stands for work
  # without a Raft claim, and is always valid.

  alias Tiebeam.{Leader, Table}
  alias Tiebeam.Raft.Leases

  # The elements of the cell.
  @token 1
  @detached 2

  @type t :: {Tiebeam.name(), :atomics.atomics_ref()}

  @spec new(Tiebeam.name(), Leader.token() | nil) :: t | nil
  def new(_cluster, nil), do: nil

  def new(cluster, token) do
    lease = {cluster, :atomics.new(2, signed: false)}
    put_token(lease, token)
    lease
  end

  @doc "Replaces the token after the claim was reacquired."
  @spec put_token(t, Leader.token()) :: :ok
  def put_token({_cluster, cell}, token), do: :atomics.put(cell, @token, token)

  @spec cluster(t) :: Tiebeam.name()
  def cluster({cluster, _cell}), do: cluster

  @spec token(t | nil) :: Leader.token() | nil
  def token(nil), do: nil
  def token({_cluster, cell}), do: :atomics.get(cell, @token)

  @doc """
  Returns whether the session lease covers the token, and the claim is not lost. The session may
  be renewed after a loss, and before the manager has read of that.
  """
  @spec valid?(t | nil) :: boolean
  def valid?(nil), do: true

  def valid?({cluster, cell} = lease) do
    token = token(lease)

    Table.Raft.covers?(cluster, token) and
      (Leases.kept?(cluster, token) or :atomics.get(cell, @detached) == 1)
  end

  @doc """
  Has `message` sent to the caller when the claim is lost, however busy the manager is. Work that
  is already in a mailbox passes no further check.
  """
  @spec notify_on_loss(t | nil, message :: term) :: boolean
  def notify_on_loss(nil, _message), do: false

  def notify_on_loss({cluster, _cell} = lease, message),
    do: Leases.observe(cluster, token(lease), {self(), message})

  @doc "Lets the work outlast the claim, because a reservation protects it from now on."
  @spec detach(t | nil) :: :ok
  def detach(nil), do: :ok
  def detach({_cluster, cell}), do: :atomics.put(cell, @detached, 1)

  @doc "Returns the polling interval for an invalid lease, in milliseconds."
  @spec poll_interval() :: pos_integer
  def poll_interval, do: 20
end
