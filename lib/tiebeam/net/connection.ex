defmodule Tiebeam.Net.Connection do
  @moduledoc false
  # Inspects distribution connections for the server. No function here connects or waits for
  # another process.

  import Tiebeam.OTP

  @doc """
  Returns the number of bytes or packets received from `node`, or `nil` if unknown.

  A TCP connection is a port, whose driver counts bytes. A TLS connection is a process, for which
  the VM counts packets (`erlang:dist_get_stat/1`, see "How to implement an alternative carrier"
  in the manual). The handle for that call is in `net_kernel`'s table.
  """
  @spec received(node) :: non_neg_integer | nil
  def received(node) do
    case List.keyfind(:erlang.system_info(:dist_ctrl), node, 0) do
      {^node, port} when is_port(port) -> received_bytes(port)
      {^node, pid} when is_pid(pid) -> received_packets(node)
      nil -> nil
    end
  end

  defp received_bytes(port) do
    case :inet.getstat(port, [:recv_oct]) do
      {:ok, [recv_oct: bytes]} -> bytes
      {:error, _closed} -> nil
    end
  end

  defp received_packets(node) do
    {:ok, packets, _sent, _pending} = :erlang.dist_get_stat(dist_handle(node))
    packets
  rescue
    # The connection has closed, or this OTP release has a different table layout.
    _error in [ArgumentError, MatchError] -> nil
  end

  @doc """
  Returns a reference, and the message that `net_adm:ping/1` sends to a node's `net_kernel`. The
  caller then receives `{reference, :yes}`.
  """
  @spec ping :: {reference, message :: term}
  def ping do
    reference = make_ref()
    {reference, gen_call({self(), reference}, ping_request())}
  end

  @doc """
  Returns whether this node is hidden (`-hidden`), according to `net_kernel` or, failing that, the
  command line.
  """
  @spec hidden?() :: boolean
  def hidden? do
    argument =
      case :init.get_argument(:hidden) do
        {:ok, [value | _]} when value in [[], [~c"true"]] -> :hidden
        _ -> :normal
      end

    publish_type(argument) == :hidden
  end

  @doc """
  Makes `observer` disconnect from `node`. May block while the connection to `observer` is busy.
  Never connects.
  """
  @spec disconnect_at(node, node) :: :ok
  def disconnect_at(observer, node) do
    if observer in Node.list(:connected),
      do: :erpc.cast(observer, :erlang, :disconnect_node, [node])

    :ok
  end
end
