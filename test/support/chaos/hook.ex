defmodule Support.Chaos.Hook do
  @moduledoc """
  Runs when a child of `Support.Chaos` starts on a server.

  A `:strong` child binds the UDP port in its id. If that fails, another copy is running on some
  node, and the child reports it in a file.
  """

  @doc "Makes the starts on this node `:healthy`, `:slow` or `:failing`."
  def install(mode, duplicates), do: Support.CounterChild.hook(&run(mode, duplicates, &1, &2))

  defp run(_mode, _duplicates, :continue, _id), do: :ok
  defp run(:failing, _duplicates, :init, _id), do: exit(:no_database)

  defp run(:slow, duplicates, :init, id) do
    run(:healthy, duplicates, :init, id)
    Process.sleep(700)
  end

  defp run(:healthy, _duplicates, :init, {:eventual, _port}), do: :ok

  defp run(:healthy, duplicates, :init, {:strong, port}) do
    with {:error, reason} <- :gen_udp.open(port, ip: {127, 0, 0, 1}),
         do: File.write!(duplicates, "#{port} on #{node()}: #{reason}\n", [:append])
  end
end
