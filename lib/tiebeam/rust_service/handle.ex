defmodule Tiebeam.RustService.Handle do
  @moduledoc """
  A reference to a value in a Rust service, returned by a method as `Handle<T>`.

      {:ok, regex} = MyApp.Text.compile("a+")
      true = MyApp.Text.is_match(regex, "banana")
      :ok = Tiebeam.RustService.Handle.close(regex)

  Any process on any node may use a handle. One from `Handle::collected` stays open while anything
  on the caller's VM refers to it: a copy on another node or in a binary does not keep it open. One
  from `Handle::new` stays open until its owner exits, which at first is the caller. See
  [Handles](services.md#handles).

  ## Garbage collection

  Before a call fails for `:max_handles`, or the service restarts for `:max_memory`, each VM that
  has collected handles runs the garbage collector on all its processes. If that frees no handle,
  calls beyond `:max_handles` fail without another collection for one to ten seconds, depending on
  how long the collection took.

  ## Handles over RPC

  RPCs get owned handles, never collected ones, and a calling Rust node owns them as a whole. The
  module `tiebeam_handle` on the service's node has `close/1`, `give_away/2` and `count/0`. If an
  RPC times out while its reply is in transit, the handles in the reply stay open until their owner
  exits.
  """

  alias Tiebeam.RustService
  alias Tiebeam.RustService.{Client, Definition, Error}

  # Built by `tiebeam_node/src/service/handle.rs`. See `Collector` for `:guard`.
  defstruct [:id, :instance, :service, :tags, :type, :channel, :dispatcher, :guard]

  @typedoc "A reference to a value in a Rust service."
  @opaque t :: %__MODULE__{
            id: pos_integer,
            instance: non_neg_integer,
            service: String.t(),
            tags: [String.t()],
            type: String.t(),
            channel: pid | nil,
            dispatcher: pid | nil,
            guard: reference | nil
          }

  @doc """
  Closes a handle. Returns `:ok` also if it is already closed, or its instance is gone.

  Waits until the value is dropped, unless a running call or another handle still refers to it.
  Raises `Tiebeam.RustService.Error` after `:timeout` milliseconds, 5,000 by default.
  """
  @spec close(t, [RustService.call_option()]) :: :ok
  def close(%__MODULE__{} = handle, options \\ []) do
    Client.builtin(definition(handle), :close, [handle], options)
  rescue
    error in Error ->
      case error.reason do
        {gone, _reason} when gone in [:bad_handle, :down] -> :ok
        _other -> reraise error, __STACKTRACE__
      end
  end

  @doc """
  Makes `pid` the owner of a handle. If that process has exited, the handle is closed. It is no
  longer garbage collected.

  Any process may call this. Raises `Tiebeam.RustService.Error` if the handle is not open.
  """
  @spec give_away(t, pid, [RustService.call_option()]) :: :ok
  def give_away(%__MODULE__{} = handle, pid, options \\ []) when is_pid(pid),
    do: Client.builtin(definition(handle), :give_away, [handle, pid], options)

  @doc false
  @spec monitor(t) :: reference
  def monitor(%__MODULE__{} = handle), do: Process.monitor(handle.channel || handle.dispatcher)

  @doc false
  # Describes the instance that holds the first handle of this crate in a term.
  @spec locate(term, String.t() | nil) ::
          %{channel: pid | nil, dispatcher: pid | nil, tags: [String.t()]} | nil
  def locate(%__MODULE__{service: service} = handle, service),
    do: %{channel: handle.channel, dispatcher: handle.dispatcher, tags: handle.tags}

  def locate([head | tail], service) when is_atom(head) or is_number(head) or is_binary(head),
    do: locate(tail, service)

  def locate([head | tail], service), do: locate(head, service) || locate(tail, service)
  def locate(tuple, service) when is_tuple(tuple), do: locate(Tuple.to_list(tuple), service)

  def locate(map, service) when is_map(map),
    do: locate(Map.values(map), service) || locate(Map.keys(map), service)

  def locate(_other, _service), do: nil

  defp definition(handle) do
    %Definition{
      module: __MODULE__,
      otp_app: :tiebeam,
      crate: nil,
      executable: nil,
      options: [],
      name: handle.service
    }
  end

  defimpl Inspect do
    def inspect(handle, _options),
      do: "#Tiebeam.RustService.Handle<#{handle.service} #{handle.type} #{handle.id}>"
  end
end
