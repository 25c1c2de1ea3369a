defmodule Tiebeam.Plug do
  @moduledoc """
  Serves the cluster's status page from a Phoenix application or a `Plug.Router`.

  The page shows members, voters, singletons, supervisors, rings, pools, locks and registered
  names. It is the page that `tiebeam node --http` serves. It is read-only, and never shows the
  values of keys or the metadata of names.

  The plug does not authenticate. Mount it behind your own authentication:

      scope "/admin" do
        pipe_through [:browser, :require_admin]
        forward "/cluster", Tiebeam.Plug, cluster: MyApp.Cluster
      end

  | path | response |
  |---|---|
  | `/` | the page |
  | `/status` | its data, as JSON |
  | `/names?search=cart&page=2` | one page of the [search](#module-searching), as JSON |
  | `/serving`, `/health`, `/ready`, `/metrics` | as `Tiebeam.Plug.Health`, for any method |

  The page sets its own sources in the content security policy, and keeps your pipeline's other
  directives, such as `frame-ancestors`.

  For probes, which cannot log in, mount `Tiebeam.Plug.Health` separately. Both plugs take the same
  options.

  ## Reading the page

  The header and the tab's title show the most serious problem, and all problems are listed below
  the header. It is green only if the checks pass, all work runs, the Raft group has all the voters
  that its configuration calls for, the store has room, and no node is avoided because of a fault.
  `/status` has the list under `problems`, and `tiebeam status` prints it. A problem may have a
  `cause`, a `remedy` and a shell `command`, which `advice` repeats as lines.

  The page refreshes every 2 seconds, also in a hidden tab. It is marked as stale once a request
  fails, a proxy repeats a reply, or the data is 6 seconds old. That age includes any time for which
  the node has failed to update its own view. With large tables or a slow network, these times grow
  to 5 and 12 seconds.

  A singleton is `active`, `suspended`, or `unknown` if its node does not respond. Only the
  singleton's own node knows the state for certain. On any other node, `suspended` means that the
  node that serves the page has no quorum.

  Names are paginated, and other lists are truncated at 200 rows.

  ## Searching

  The search covers all registered names, locks, singletons, rings, pools, dynamic supervisors and
  their children, with their scopes, supervisors and nodes. It also covers this node's state
  machines, work without an owner, and failing work with its exit reasons. Type any part of a
  name, or paste it from the page: both `corp\\émile` and `"CORP\\\\Émile"` find that name. Case, the
  encoding of accents and extra whitespace are ignored.

  A blank search lists the registered names. To select one kind of row, add `kind=singleton`,
  `ring`, `pool`, `supervisor`, `state_machine`, `unowned`, `lock`, `failing`, `child` or `name` to
  `/names`.

  A Rust node gives the same results, except that it cannot use a struct's own `Inspect`
  implementation.
  """

  # Plug is not a dependency: an application that uses this plug has it.
  @compile {:no_warn_undefined, Plug.Conn}

  alias Tiebeam.Plug.Health
  alias Tiebeam.{Status, Table}

  @text "text/plain; charset=utf-8"

  # The browser runs only this plug's script, whatever a name contains.
  @policy "default-src 'self'; img-src data:"

  @headers [{"x-content-type-options", "nosniff"}, {"cache-control", "no-store"}]

  @typedoc "The validated options."
  @opaque options :: %{cluster: Tiebeam.name(), at: [String.t()] | nil, health: Health.options()}

  @doc "Validates the options. Raises `ArgumentError` for invalid ones."
  @spec init(keyword) :: options
  def init(options) do
    health = Health.init(options)
    at = options[:at] && String.split(options[:at], "/", trim: true)
    %{cluster: options[:cluster], at: at, health: health}
  end

  @doc "Responds to a request. With `:at`, requests for other paths pass through."
  @spec call(conn, options) :: conn when conn: struct
  def call(conn, %{at: at} = options) do
    prefix = at || []

    with {^prefix, path} <- Enum.split(conn.path_info, length(prefix)),
         handler when handler != nil <- route(path) do
      # HAProxy checks with OPTIONS by default.
      if conn.method in ["GET", "HEAD"] or match?({:health, _check}, handler),
        do: handle(handler, conn, options),
        else:
          respond(conn, {405, @text, "the status page is read-only\n"}, [{"allow", "GET, HEAD"}])
    else
      _unknown when at == nil -> respond(conn, {404, @text, "not found\n"})
      _unknown -> conn
    end
  end

  defp route([]), do: :page
  defp route([file]) when file in ["page.css", "page.js"], do: {:asset, file}
  defp route([check]) when check in ~w(serving health ready metrics), do: {:health, check}
  defp route(["status"]), do: :status
  defp route(["names"]), do: :names
  defp route(_path), do: nil

  # The page's links are relative, so its URL must end in a slash. The redirect is relative too,
  # because a proxy may have removed a prefix.
  defp handle(:page, conn, _options) do
    query = if conn.query_string == "", do: "", else: "?" <> conn.query_string

    case conn.request_path |> String.split("/") |> List.last() do
      "" -> respond(conn, asset("page.html"))
      segment -> respond(conn, {302, @text, ""}, [{"location", "./#{segment}/#{query}"}])
    end
  end

  # `protect_from_forgery` refuses to serve scripts. This one is static and holds no user data.
  defp handle({:asset, file}, conn, _options),
    do: conn |> Plug.Conn.put_private(:plug_skip_csrf_protection, true) |> respond(asset(file))

  defp handle({:health, check}, conn, options),
    do: respond(conn, Health.answer(options.health, [check]) || {404, @text, "not found\n"})

  defp handle(:status, conn, options),
    do: respond(conn, json(options, fn -> Status.read(options.cluster, options.health) end))

  defp handle(:names, conn, options) do
    query = URI.decode_query(conn.query_string)
    search = Map.get(query, "search", "")

    with {:ok, kind} <- parse_kind(query["kind"]),
         {:ok, page} <- parse_page(Map.get(query, "page", "1")) do
      read = fn -> Status.Search.page(options.cluster, search, kind, page) end
      respond(conn, json(options, read))
    else
      {:error, message} -> respond(conn, {400, @text, message})
    end
  end

  defp parse_kind(nil), do: {:ok, nil}

  defp parse_kind(text) do
    kinds = Status.Search.kinds()

    case Enum.find(kinds, &(Atom.to_string(&1) == text)) do
      nil -> {:error, "invalid kind: expected one of #{Enum.join(kinds, ", ")}\n"}
      kind -> {:ok, kind}
    end
  end

  defp parse_page(text) do
    case Integer.parse(text) do
      {page, ""} when page >= 0 -> {:ok, page}
      _invalid -> {:error, "invalid page: expected a number from 1\n"}
    end
  end

  # The CLI embeds the same files.
  for {file, type} <- [
        {"page.html", "text/html"},
        {"page.css", "text/css"},
        {"page.js", "text/javascript"}
      ] do
    path = Path.expand("../../native/tiebeam_node/src/cluster/status/#{file}", __DIR__)
    @external_resource path
    defp asset(unquote(file)),
      do: {200, unquote(type <> "; charset=utf-8"), unquote(File.read!(path))}
  end

  defp json(%{cluster: cluster}, read) do
    unavailable = {503, @text, "the cluster #{inspect(cluster)} is not running on this node\n"}

    Table.if_running(unavailable, fn -> {200, "application/json", Status.JSON.encode(read.())} end)
  end

  # The pipeline's fetch directives describe the application's pages, and could block this one.
  # A header may hold several policies, separated by commas.
  defp policy(conn) do
    header = :proplists.get_value("content-security-policy", conn.resp_headers, "")

    Enum.map_join(String.split(header, ","), ", ", fn policy ->
      directives = policy |> String.split(";") |> Enum.map(&String.trim/1)
      Enum.join([@policy | Enum.reject(directives, &(&1 == "" or &1 =~ ~r/^\w+-src/i))], "; ")
    end)
  end

  defp respond(conn, {status, type, body}, headers \\ []) do
    ([{"content-type", type}, {"content-security-policy", policy(conn)} | headers] ++ @headers)
    |> Enum.reduce(conn, fn {name, value}, conn ->
      Plug.Conn.put_resp_header(conn, name, value)
    end)
    |> Plug.Conn.send_resp(status, body)
    |> Plug.Conn.halt()
  end
end
