defmodule Tiebeam.Raft do
  @moduledoc false
  # Sends Raft requests and translates the replies, for `Tiebeam.Leader`, `Tiebeam.KV`,
  # `Tiebeam.Lock`, `Tiebeam.Singleton` and strong names.

  import Tiebeam.OTP, only: :macros

  require Logger

  alias Tiebeam.{Codec, Standalone, Table}
  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Raft.{Fanout, TimedCall}
  alias Tiebeam.Server.RevocableCall

  @timeout 5_000

  @doc """
  Sends a request and waits for the reply. `pid` is the process that will hold the claim, if any.
  A write may be wrapped as `{:with, command, options}`; see `t:Tiebeam.Native.write_options/0`.
  """
  @spec request(atom, tuple | atom, timeout :: non_neg_integer, pid | nil) :: term
  def request(cluster, command, timeout, pid \\ nil) do
    case Standalone.check(cluster) do
      :ok ->
        call(cluster, command, timeout, pid)

      # Local requests still succeed. Others would wait for voters that cannot connect.
      error ->
        case call(cluster, command, min(timeout, 1), pid) do
          {:not_founded, _missing} -> error
          :no_leader -> error
          reply -> reply
        end
    end
  end

  defp call(cluster, command, timeout, pid) do
    request = {:leadership, command, timeout, pid}

    FencedCall.run(fn ->
      reply = call_server(Table.process(cluster), request)
      Fanout.await(cluster)
      reply
    end)
  end

  defp call_server(server, {:leadership, command, timeout, _pid} = request) do
    cond do
      outlasts_timeout?(command) -> GenServer.call(server, request, :infinity)
      watch?(command) -> RevocableCall.call(server, request, timeout + @timeout)
      true -> TimedCall.call(server, request, timeout)
    end
  end

  defp watch?(command), do: match?({tag, _prefix} when tag in [:watch, :watch_internal], command)

  defp outlasts_timeout?({:with, _command, options}),
    do: is_map_key(options, :fence) or is_map_key(options, :bulk_prefix)

  defp outlasts_timeout?(_command), do: false

  @doc "Submits a command. On success, returns its revision, token or log index."
  @spec submit(atom, tuple | atom, timeout :: non_neg_integer) ::
          {:ok, non_neg_integer} | {:error, term}
  def submit(cluster, command, timeout) do
    case request(cluster, command, timeout) do
      {:done, number} -> {:ok, number}
      other -> error(other)
    end
  end

  @doc "Like `Tiebeam.KV.watch/2`, for Tiebeam's own processes. It does not count toward the limit."
  @spec watch_internal(atom, prefix :: binary) :: {:ok, non_neg_integer} | {:error, term}
  def watch_internal(cluster, prefix), do: submit(cluster, {:watch_internal, prefix}, @timeout)

  @doc """
  Sends a request asynchronously. The reply is `{reference, reply}`, and never arrives if the
  server exits.
  """
  @spec request_async(GenServer.server(), tuple | atom, timeout :: pos_integer, pid | nil) ::
          reference
  def request_async(server, command, timeout, pid \\ nil) do
    reference = make_ref()
    send(server, gen_call({self(), reference}, {:leadership, command, timeout, pid}))
    reference
  end

  @doc """
  Returns an error if Raft is not configured on this node. A cluster that has not started yet
  passes the check.
  """
  @spec check_configured(Tiebeam.name()) :: :ok | {:error, no_group}
  def check_configured(cluster) do
    if Table.Config.group?(cluster), do: :ok, else: {:error, no_group()}
  end

  @typedoc "This node was started without `:voters` or `:expect`."
  @type no_group :: {:no_group, String.t()}

  @spec no_group() :: no_group
  def no_group do
    {:no_group,
     "start the cluster on this node with the option :voters or :expect, as in {Tiebeam, " <>
       "name: MyApp.Cluster, voters: [:a@h, :b@h, :c@h]}"}
  end

  @doc "Logs once that Raft is not configured, for functions that cannot return an error."
  @spec warn_unconfigured(Tiebeam.name()) :: :ok
  def warn_unconfigured(cluster) do
    with {:error, {:no_group, hint}} <- check_configured(cluster),
         true <- Table.Config.log_once?(cluster, :no_group) do
      Logger.warning("#{inspect(cluster)}: leader queried, but Raft is not configured; #{hint}")
    end

    :ok
  end

  @doc "Converts an unsuccessful reply from the core to an error."
  @spec error(term) :: {:error, term}
  def error(:no_leader), do: {:error, :no_quorum}
  def error({:held, _value, _token}), do: {:error, :held}
  def error(reply) when reply in [:no_group, {:error, :no_group}], do: {:error, no_group()}
  def error({:error, reason}), do: {:error, reason}
  def error(other), do: {:error, other}

  @doc "Returns the default `:timeout`."
  def timeout, do: @timeout

  @doc "Encodes the holder of a claim with its metadata, as other nodes see it."
  @spec holder(pid, meta :: term) :: binary
  def holder(pid, meta), do: encode({pid, meta})

  @doc "Encodes a term for replication."
  @spec encode(term) :: binary
  def encode(term), do: :erlang.term_to_binary(term, minor_version: 2)

  @doc "Decodes a replicated term. Raises if this node cannot decode it."
  @spec decode!(binary) :: term
  def decode!(bytes) do
    case Codec.decode(bytes) do
      {:ok, term} ->
        term

      :error ->
        raise ArgumentError,
              "failed to decode the value: the external term format is corrupt or " <>
                "compressed, or the atom table has no room for its atoms; it begins with " <>
                "#{inspect(binary_part(bytes, 0, min(16, byte_size(bytes))))}"
    end
  end

  @doc "Returns the node name, or raises if the core would reject it."
  @spec node!(term) :: node
  def node!(node) do
    with true <- is_atom(node),
         [<<_, _::binary>>, <<_, _::binary>>] <-
           String.split(Atom.to_string(node), "@", parts: 2),
         true <- node |> Atom.to_charlist() |> Enum.all?(&(&1 in ?!..?ÿ)) do
      node
    else
      _ ->
        raise ArgumentError, "expected a node of the form :\"name@host\", got: #{inspect(node)}"
    end
  end
end
