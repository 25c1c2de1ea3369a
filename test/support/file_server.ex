defmodule Support.FileServer do
  @moduledoc "Serves a folder over HTTP on the loopback interface, until the test ends."

  @doc "Starts the server and returns its address."
  def start(dir) do
    dir = to_charlist(dir)

    {:ok, server} =
      :inets.start(:httpd,
        port: 0,
        bind_address: {127, 0, 0, 1},
        server_name: ~c"localhost",
        server_root: dir,
        document_root: dir
      )

    ExUnit.Callbacks.on_exit(fn -> :inets.stop(:httpd, server) end)
    "http://127.0.0.1:#{:httpd.info(server)[:port]}"
  end
end
