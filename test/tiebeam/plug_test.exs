defmodule Tiebeam.PlugTest do
  use ExUnit.Case

  import Support.PlugServer, only: [request: 2, request: 3]

  @options [cluster: Paged]

  setup do
    start_supervised!({Tiebeam, name: Paged, process: :paged})
    :ok
  end

  # This decoder returns numbers as text.
  defp json(target) do
    assert %{status: 200, resp_body: body} = request(@options, target)
    assert String.valid?(body)
    {:ok, json} = Tiebeam.Discovery.JSON.decode(body)
    json
  end

  defp header(conn, name), do: :proplists.get_value(name, conn.resp_headers)

  test "the mounted page has a content security policy" do
    options = [at: "/admin/cluster"] ++ @options
    assert %{status: 302} = conn = request(options, "/admin/cluster")
    assert header(conn, "location") == "./cluster/"

    assert %{status: 200, resp_body: "<!doctype html>" <> _} =
             conn = request(options, "/admin/cluster/")

    assert header(conn, "content-security-policy") =~ "default-src 'self'"

    assert %{status: 200, private: %{plug_skip_csrf_protection: true}} =
             request(options, "/admin/cluster/page.js")

    assert %{status: 200} = request(options, "/admin/cluster/metrics")

    for path <- ["/", "/admin", "/admin/cluster/other", "/status"],
        do: assert(%{halted: false} = request(options, path))
  end

  test "the redirect keeps the query" do
    conn = request([at: "/cluster"] ++ @options, "/cluster?search=a%20b&page=2")
    assert header(conn, "location") == "./cluster/?search=a%20b&page=2"
  end

  test "the pipeline's policy is kept, except for its sources" do
    policy = "base-uri 'self'; script-src 'none'; frame-ancestors 'self';"
    conn = Plug.Conn.put_resp_header(%Plug.Conn{}, "content-security-policy", policy)
    conn = Tiebeam.Plug.call(conn, Tiebeam.Plug.init(@options))

    assert header(conn, "content-security-policy") ==
             "default-src 'self'; img-src data:; base-uri 'self'; frame-ancestors 'self'"
  end

  # The CLI's tests have the same table.
  test "checks accept any method, and the page only reads" do
    for method <- ~w(GET HEAD OPTIONS POST),
        {paths, status} <- [
          {~w(/serving /health /ready /metrics), 200},
          {~w(/ /page.css /page.js /status /names),
           if(method in ~w(GET HEAD), do: 200, else: 405)},
          {["/nothing"], 404}
        ],
        path <- paths do
      Support.Eventually.eventually(fn ->
        assert {method, path, request(@options, path, method).status} == {method, path, status}
      end)
    end
  end

  test "invalid requests are refused" do
    assert %{status: 404} = request(@options, "/../mix.exs")

    for page <- ["x", "-1", "1.5", ""],
        do: assert(%{status: 400} = request(@options, "/names?page=#{page}"))

    for path <- ["/status", "/names"],
        do: assert(%{status: 503} = request([cluster: Absent], path))

    assert %{"count" => "0"} = json("/names?search=%FF%")
  end

  test "any name is valid JSON" do
    names = [
      <<255, 0>>,
      "\"\\\n",
      :"a\tb",
      {},
      {:a, 1.0},
      %{a: ~D[2026-01-01]},
      String.duplicate("é", 400)
    ]

    for name <- names, do: :ok = Tiebeam.Registry.register(Paged, name, self())
    shown = for row <- json("/names")["list"], do: row["name"]
    assert shown == Enum.sort(Enum.map(names, &inspect/1))
    assert %{"names" => %{"count" => "7"}, "quorum" => nil} = json("/status")["cluster"]
  end

  test "fields that a struct hides are neither shown nor searched" do
    name = {:session, %{node: struct(Tiebeam.Test.Node, cookie: "hunter2")}}
    :ok = Tiebeam.Registry.register(Paged, name, self())
    assert [%{"name" => shown}] = json("/names?search=session")["list"]
    assert shown == inspect(name)
    assert %{"count" => "0"} = json("/names?search=hunter2")
  end

  test "the pages of a large table are in order" do
    for id <- 100_001..112_000, do: :ok = Tiebeam.Registry.register(Paged, id, self())
    assert %{"count" => "12000", "list" => nil} = json("/status")["cluster"]["names"]

    for {page, first} <- [{0, 100_001}, {2, 100_026}, {9_999, 111_976}] do
      assert %{"count" => "12000", "pages" => "480", "list" => list} = json("/names?page=#{page}")
      assert Enum.map(list, & &1["name"]) == Enum.map(first..(first + 24), &to_string/1)
    end
  end
end
