defmodule Plug.Conn do
  @moduledoc "The part of `Plug.Conn` that Tiebeam's plugs use. Plug is not a dependency."

  defstruct [
              :status,
              :resp_body,
              method: "GET",
              request_path: "/",
              path_info: [],
              query_string: ""
            ] ++
              [resp_headers: [], private: %{}, halted: false, state: :unset]

  def put_resp_header(%{state: :unset} = conn, name, value),
    do: %{conn | resp_headers: List.keystore(conn.resp_headers, name, 0, {name, value})}

  def put_private(conn, key, value), do: %{conn | private: Map.put(conn.private, key, value)}

  def send_resp(%{state: :unset} = conn, status, body),
    do: %{conn | state: :sent, status: status, resp_body: body}

  def halt(conn), do: %{conn | halted: true}
end
