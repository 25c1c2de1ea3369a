defmodule Tiebeam.SettingTest do
  use ExUnit.Case

  import ExUnit.CaptureLog

  alias Tiebeam.Discovery.{DNS, Static}
  alias Tiebeam.Options

  defp read(options), do: Options.validate!([name: Settings] ++ options)

  test "quotes, spaces and carriage returns around a value are dropped" do
    for wrap <- [&~s("#{&1}"), &"'#{&1}'\r", &" #{&1} ", &"#{&1}\r"] do
      options =
        read(
          data_dir: wrap.("/my data"),
          zone: wrap.("ams"),
          join: wrap.("a@h"),
          discovery: [{DNS, query: wrap.("app.internal")}]
        )

      assert %{data_dir: "/my data", zone: "ams", join: [:a@h], discovery: [dns]} = options
      assert dns.state.query == "app.internal"
    end
  end

  test "an empty value is unset" do
    for empty <- ["", "\r", ~s("")] do
      assert %{data_dir: :memory, zone: nil, join: [], discovery: []} =
               read(data_dir: empty, zone: empty, join: empty, discovery: [{DNS, query: empty}])
    end

    assert read(cluster_id: "").cluster == "default"
  end

  test "a tilde is the home directory" do
    assert read(data_dir: "~/db").data_dir == System.user_home() <> "/db"
  end

  test "a path that holds a store is taken literally" do
    path = Path.join(Support.Scratch.dir(), "tiebeam\r")
    File.mkdir_p!(path)
    File.touch!(Path.join(path, "leadership.log"))
    assert read(data_dir: path).data_dir == path
  end

  test "a malformed value is refused, and the error names its option" do
    for {options, name} <- [
          {[cluster_id: "shop\r"], ":cluster_id"},
          {[data_dir: "$HOME/db"], ":data_dir"},
          {[join: "a@h:4369,b@h:4369"], ":join"},
          {[voters: "a@h; b@h;"], ":voters"},
          {[discovery: [{DNS, query: "app.internal:4369"}]], ":query"},
          {[discovery: [{Static, nodes: [:a]}]], ":nodes"},
          {[discovery: [{Static, nodes: "a@h:4369"}]], ":nodes"}
        ],
        do: assert_raise(ArgumentError, ~r/^invalid option #{name}/, fn -> read(options) end)
  end

  test "a comment that becomes part of a value gets a warning" do
    for key <- [:data_dir, :cluster_id, :zone] do
      for value <- ["a # the volume", "a #1", "# unset"] do
        log = capture_log(fn -> read([{key, value}]) end)
        assert log =~ "the option #{inspect(key)} ends in a comment"
      end

      for value <- ["a#1", "#1", "verbatim:a #1"],
          do: refute(capture_log(fn -> read([{key, value}]) end) =~ "comment")
    end

    refute capture_log(fn -> read(data_dir: ~s("/disk #2"\r)) end) =~ "comment"
  end

  test "a verbatim value keeps the ID of a running cluster" do
    assert read(cluster_id: ~s(verbatim:"shop")).cluster == ~s("shop")
  end
end
