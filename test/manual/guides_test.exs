# Checks the functions, options, files and limits in the docs against the code. Other tests cover
# the rest of the manual:
#
# - `native/tiebeam/src/arguments/tests.rs`: CLI commands and options.
# - `test/manual/guide_trees_test.exs`: supervision trees, and the examples of the feature guides.
# - The doctests of `tiebeam_node`: Rust code in the guides.
# - `test/packaging/installation_test.exs`: the "Getting started" guide, step by step, and the Rust
#   blocks of all pages, outside the workspace.
# - `test/manual/getting_started_test.exs`: the failover in that guide.
# - `test/manual/without_voters_test.exs`: the gateway's guide.
# - `test/manual/operations_doc_test.exs`: the table of Prometheus metrics.
# - `test/manual/examples_test.exs`: `examples/`.
defmodule GuidesTest do
  use ExUnit.Case, async: true

  @moduletag :extended

  @root Path.expand("../..", __DIR__)
  @guides Path.wildcard(Path.join(@root, "docs/*.md"))
  @internals Path.wildcard(Path.join(@root, "docs/internals/*.md"))
  @pages Enum.flat_map(
           [
             "*.md",
             "{bench,docs,examples,native}/*.md",
             "{docs,examples,native,test}/*/*.md",
             "examples/recipes/**/*.md"
           ],
           &Path.wildcard(Path.join(@root, &1))
         )

  # The rows of docs/limits.md and of the modules that it names, each with the definitions of its
  # limit: a source file, and the text before the number.
  @sizes [
    {"names and group memberships per node",
     [
       {"native/tiebeam_core/src/registry/items.rs", "const MAX_ENTRIES: usize = "},
       {"lib/tiebeam/options.ex", "entries_per_scope:\n      {:count, "}
     ]},
    {"name", [{"native/tiebeam_core/src/registry/key.rs", "const MAX_NAME_BYTES: usize = "}]},
    {"levels of nesting in a name",
     [{"native/tiebeam_core/src/registry/name.rs", "const MAX_NAME_DEPTH: usize = "}]},
    {"scopes per node",
     [{"native/tiebeam_core/src/registry/command.rs", "const MAX_SCOPES: usize = "}]},
    {"remote processes registered through a BEAM member",
     [{"lib/tiebeam/registry/exits/holders.ex", "@max_remote_holders "}]},
    {"name metadata",
     [{"native/tiebeam_core/src/registry/key.rs", "const MAX_META_BYTES: usize = "}]},
    {"deleted metadata keys remembered per `Tiebeam.GlobalRegistry`",
     [{"lib/tiebeam/global_registry/meta.ex", "@max_tombstones "}]},
    {"node metadata",
     [{"native/tiebeam_core/src/membership/member.rs", "const MAX_METADATA_BYTES: usize = "}]},
    {"broadcast",
     [{"native/tiebeam_core/src/membership/member.rs", "const MAX_BROADCAST_BYTES: usize = "}]},
    {"cluster messages waiting for a busy connection",
     [{"lib/tiebeam/server/send_queue.ex", "@max_bytes "}]},
    {"service watches per BEAM node", [{"lib/tiebeam/services/watches.ex", "@max_watches "}]},
    {"queued service changes on a BEAM node",
     [{"lib/tiebeam/services/watches.ex", "@max_log_bytes "}]},
    {"queued registry, member and leader events on a BEAM node",
     [{"lib/tiebeam/server/publisher.ex", "@max_queued_bytes "}]},
    {"queued key changes on a BEAM node", [{"lib/tiebeam/raft/fanout.ex", "@max_bytes "}]},
    {"pending reads per node",
     [{"native/tiebeam_core/src/raft/group/client/reads.rs", "const MAX_READS: usize = "}]},
    {"queued writes and lock requests per node",
     [{"native/tiebeam_core/src/raft/group/client/jobs.rs", "const MAX_WAITING: usize = "}]},
    {"total size of keys and values",
     [{"native/tiebeam_core/src/raft/fsm/store.rs", "const MAX_STORE_BYTES: usize = "}]},
    {"key", [{"native/tiebeam_core/src/raft/fsm/command.rs", "const MAX_KEY_BYTES: usize = "}]},
    {"value",
     [
       {"native/tiebeam_core/src/raft/fsm/command.rs", "const MAX_VALUE_BYTES: usize = "}
     ]},
    {"state of a `Tiebeam.StateMachine`",
     [{"native/tiebeam_core/src/state_machine/settings.rs", "const MAX_STATE_BYTES: usize = "}]},
    {"command of a `Tiebeam.StateMachine`",
     [
       {"native/tiebeam_core/src/state_machine/settings.rs", "const MAX_COMMAND_BYTES: usize = "},
       {"lib/tiebeam/state_machine.ex", "@max_command_bytes "}
     ]},
    {"casts that wait for a ring's partitions on one node",
     [{"native/tiebeam_core/src/placement/casts.rs", "const MAX_HELD_BYTES: usize = "}]},
    {"handoff state of a supervised child or a ring's partition",
     [
       {"native/tiebeam_core/src/dynamic_supervisor/parts.rs", "const MAX_STATE_BYTES: usize = "}
     ]},
    {"children per supervisor with `consistency: :eventual`",
     [
       {"native/tiebeam_core/src/dynamic_supervisor/replica.rs", "const MAX_CHILDREN: usize = "}
     ]},
    {"deletions remembered with `consistency: :eventual`",
     [
       {"native/tiebeam_core/src/dynamic_supervisor/replica/table.rs",
        "const MAX_TOMBSTONES: usize = "}
     ]},
    {"reason shown for failing work",
     [{"native/tiebeam_core/src/health/failing.rs", "const MAX_REASON_BYTES: usize = "}]},
    {"arguments of a call", [{"lib/tiebeam/rust_service/client/call.ex", "@max_bytes "}]},
    {"running and queued calls per method",
     [
       {"native/tiebeam_node/src/service/lifecycle/environment.rs", "const MAX_CALLS: usize = "},
       {"lib/tiebeam/rust_service/channel/admission.ex", "@max_calls "}
     ]},
    {"iterators of a method that block at a time",
     [
       {"native/tiebeam_node/src/service/dispatcher/blocking.rs",
        "const BLOCKED_ITERATORS: usize = "}
     ]},
    {"open handles per instance",
     [{"native/tiebeam_node/src/service/lifecycle/environment.rs", "const MAX_HANDLES: usize = "}]},
    {"items of a stream called by RPC",
     [{"native/tiebeam_node/src/service/remote/rpc.rs", "const MAX_ITEMS: usize = "}]},
    {"requests that a local method has received but not started",
     [{"lib/tiebeam/rust_service/channel/admission.ex", "@max_unstarted "}]},
    {"unconsumed batches per stream",
     [{"native/tiebeam_node/src/service/responder/streaming.rs", "const MAX_BATCHES: usize = "}]},
    {"messages in a `Tiebeam.Outbox`",
     [{"native/tiebeam_core/src/delivery/outbox.rs", "const MAX_KEPT: u64 = "}]},
    {"total size of an outbox's messages",
     [{"native/tiebeam_core/src/delivery/outbox.rs", "const MAX_KEPT_BYTES: usize = "}]},
    {"locks, singletons and strong names",
     [{"native/tiebeam_core/src/raft/fsm/claim.rs", "const MAX_CLAIMS: usize = "}]},
    {"total size of their names and values",
     [{"native/tiebeam_core/src/raft/fsm/claim.rs", "const MAX_CLAIM_BYTES: usize = "}]},
    {"voters",
     [{"native/tiebeam_core/src/raft/engine/configuration.rs", "const MAX_VOTERS: usize = "}]},
    {"Raft members, including voters",
     [{"native/tiebeam_core/src/raft/engine/configuration.rs", "const MAX_MEMBERS: usize = "}]},
    {"key watches per node",
     [{"native/tiebeam_core/src/raft/fsm/watch.rs", "const MAX_WATCHES: usize = "}]},
    {"running casts of a ring on a Rust node",
     [{"native/tiebeam_node/src/placement/ring.rs", "const DEFAULT_RUNNING_CASTS: usize = "}]},
    {"partitions per ring",
     [
       {"native/tiebeam_core/src/placement.rs", "const MAX_SLOTS: usize = "},
       {"lib/tiebeam/placement.ex", "@max_slots "},
       {"lib/tiebeam/placement/policy.ex", "@max_slots "}
     ]},
    {"partitions pinned to one node",
     [
       {"native/tiebeam_core/src/placement/participant.rs", "const MAX_PINS: usize = "},
       {"lib/tiebeam/placement/participant.ex", "@max_pins "}
     ]},
    {"labels per node",
     [
       {"native/tiebeam_core/src/placement/participant.rs", "const MAX_LABELS: usize = "},
       {"lib/tiebeam/placement/participant.ex", "@max_labels "}
     ]},
    {"label",
     [
       {"native/tiebeam_core/src/placement/participant.rs", "const MAX_LABEL_BYTES: usize = "},
       {"lib/tiebeam/placement/participant.ex", "@max_label_bytes "}
     ]},
    {"incoming message", [{"native/tiebeam_wire/src/frame.rs", "let message = "}]},
    {"messages per mailbox", [{"native/tiebeam_node/src/setup/config.rs", " mailbox: "}]},
    {"size of remote messages per mailbox",
     [{"native/tiebeam_node/src/setup/config.rs", " mailbox_bytes: "}]},
    {"queued calls per exported function",
     [{"native/tiebeam_node/src/setup/config.rs", " queued_calls: "}]},
    {"connections to the status page",
     [{"native/tiebeam_node/src/http/server.rs", "const MAX_CONNECTIONS: usize = "}]}
  ]

  test "Elixir blocks parse and call existing functions" do
    blocks = for path <- @pages, block <- blocks(path, "elixir") ++ typed(path), do: {path, block}
    assert length(blocks) > 30

    for {path, block} <- blocks,
        do: assert(missing(Code.string_to_quoted!(block, file: path)) == [], "#{path}:\n#{block}")
  end

  test "Elixir items named in the guides exist" do
    texts = for path <- @pages, do: {path, without_removed_items(File.read!(path))}

    named =
      for {location, text} <- texts ++ documentation(),
          code <- spans(text),
          code =~ ~r/^\{?Tiebeam\b/,
          do: {location, code}

    assert length(named) > 200

    for {location, code} <- named,
        do: assert(missing(Code.string_to_quoted!(code)) == [], "#{location}: #{code}")
  end

  # Drops the first column of the changelog's table of removed items.
  defp without_removed_items(text) do
    Regex.replace(~r/^\| removed \| replacement \|\n(?:\|.*\n)+/m, text, fn table ->
      String.replace(table, ~r/^\|.*?\|/m, "|")
    end)
  end

  # Skips doctests, and indented blocks that do not parse as Elixir (file contents or lists).
  test "module doc examples call existing functions" do
    blocks =
      for {module, text} <- documentation(),
          [block] <- Regex.scan(~r/(?:^(?: {4}.*)?\n)+/m, text <> "\n"),
          not String.contains?(block, "iex>"),
          {:ok, quoted} <- [Code.string_to_quoted(block, warnings: false, emit_warnings: false)],
          do: {module, block, quoted}

    assert length(blocks) > 50

    for {module, block, quoted} <- blocks,
        do: assert(missing(quoted) == [], "#{module}:\n#{block}")
  end

  test "links point to existing files and headings" do
    links =
      for path <- @pages,
          link <- links(path),
          not String.contains?(link, "://"),
          do: {path, link}

    assert length(links) > 50

    for {path, link} <- links do
      [file | heading] = String.split(link, "#")
      target = if file == "", do: path, else: Path.expand(file, Path.dirname(path))
      assert File.exists?(target), "#{path}: #{link}"
      assert heading == [] or hd(heading) in headings(target), "#{path}: #{link}"
    end
  end

  test "Rust items named in the guides exist" do
    sources =
      for part <- ~w(core node wire), do: Path.join(@root, "native/tiebeam_#{part}/src/**/*.rs")

    source = sources |> Enum.flat_map(&Path.wildcard/1) |> Enum.map_join("\n", &File.read!/1)
    # Functions, types, fields and enum variants.
    items =
      Regex.scan(
        ~r/\b(?:fn|struct|enum|trait|type|const|mod) (\w+)|^ +(?:pub )?(\w+)[,({:]|^ +([A-Z]\w+) \{/m,
        source
      )

    items = for [_ | name] <- items, into: MapSet.new(), do: List.last(name)

    texts = for path <- @guides ++ @internals, do: {path, File.read!(path)}

    named =
      for {location, text} <- texts ++ documentation(),
          code <- spans(text),
          [_, item] <- Regex.scan(~r/\b[A-Z]\w+::(\w+)/, code),
          do: {location, item}

    assert length(named) > 50
    for {location, item} <- named, do: assert(item in items, "#{location}: #{item}")
  end

  test "documented scripts and subcommands exist" do
    named =
      for path <- @pages,
          [_, script | part] <-
            Regex.scan(~r{(?<![\w/])bin/(\w+)(?: ([a-z]+))?}, File.read!(path)),
          # A release's start script.
          script != "my_app",
          do: {path, script, part}

    assert length(named) > 10

    for {path, script, part} <- named do
      assert {:ok, text} = File.read(Path.join([@root, "bin", script])), "#{path}: bin/#{script}"

      for word <- part do
        assert text =~ ~r/^ *([\w-]+ \| )*#{word}( \| [\w-]+)*\)/m or
                 Path.wildcard(Path.join([@root, script, "*", word, "run"])) != [],
               "#{path}: bin/#{script} #{word}"
      end
    end
  end

  test "the demo picture matches the demo output" do
    picture = File.read!(Path.join(@root, "docs/pictures/demo.svg"))
    demo = ["demo", "--package", Mix.Project.app_path()]
    assert {output, 0} = System.cmd(Support.RustPeer.program(), demo, stderr_to_stdout: true)
    printed = output |> String.split("\n") |> Enum.map(&without_numbers/1)

    lines =
      for [_, line] <- Regex.scan(~r{<text[^>]*>(.*)</text>}, picture),
          do: Regex.replace(~r/<[^>]*>/, line, "")

    assert length(lines) > 20

    for line <- lines do
      text =
        line
        |> String.replace("&gt;", ">")
        |> String.replace("&lt;", "<")
        |> String.replace("&amp;", "&")

      assert without_numbers(text) in printed, "bin/picture.exs draws the picture anew"
    end
  end

  test "the guides are included in ExDoc and rustdoc" do
    extras = Mix.Project.config()[:docs][:extras] |> Enum.map(&Path.expand(&1, @root))
    assert @guides != [] and @guides -- extras == []

    guide = File.read!(Path.join(@root, "native/tiebeam_node/src/guide.rs"))

    for path <- @guides,
        do:
          assert(
            guide =~ ~s|guide!(#{Path.basename(path, ".md")}, "guide/#{Path.basename(path)}")|
          )
  end

  # Otherwise rustdoc would link to a Markdown file that it has not built.
  test "rustdoc redirects every link between the guides" do
    guide = File.read!(Path.join(@root, "native/tiebeam_node/src/guide.rs"))

    for path <- @guides,
        [_, label, page] <- Regex.scan(~r/^\[(\w+)\]: (\w+)\.md/m, File.read!(path)),
        do: assert(guide =~ ~r/"\[#{label}\]: crate::guide::#{page}\b/, "#{path}: [#{label}]")
  end

  test "every documented module is in a group, and the first group has eight" do
    [{_title, essentials} | _] = groups = Mix.Project.config()[:docs][:groups_for_modules]
    assert length(essentials) == 8
    patterns = Enum.concat(Keyword.values(groups))
    {:ok, modules} = :application.get_key(:tiebeam, :modules)

    for module <- modules,
        inspect(module) =~ ~r/^(Tiebeam|Cluster)\b/,
        match?({:docs_v1, _, _, _, %{}, _, _}, Code.fetch_docs(module)) do
      assert Enum.any?(patterns, &(&1 == module or (not is_atom(&1) and inspect(module) =~ &1))),
             "#{inspect(module)} is in no group"
    end
  end

  test "links in module documentation lead to existing pages" do
    for {module, text} <- documentation(),
        [_, file | heading] <- Regex.scan(~r/\]\((\w+\.md)(?:#([\w-]+))?\)/, text) do
      page = Path.join([@root, "docs", file])
      assert File.exists?(page), "#{module}: #{file}"
      assert heading -- headings(page) == [], "#{module}: #{file}"
    end
  end

  test "the README links to each page by its title" do
    readme = File.read!(Path.join(@root, "README.md"))

    for path <- @guides ++ @internals do
      [_, title] = Regex.run(~r/\A# (.*)/, File.read!(path))
      assert String.contains?(readme, "[#{title}](#{Path.relative_to(path, @root)})"), path
    end
  end

  test "the manual is within its budget of words" do
    assert File.read!(Path.join(@root, "CONTRIBUTING.md")) =~ "budget is 38,000 words"
    pages = [Path.join(@root, "README.md") | @guides]
    assert Enum.sum(for path <- pages, do: length(String.split(File.read!(path)))) <= 38_000
  end

  test "the upgrading page names the release that the tests upgrade" do
    page = File.read!(Path.join(@root, "docs/upgrading.md"))
    assert page =~ "which is commit `#{Support.ReleasedBuild.commit()}`."
  end

  test "the limits page matches the code" do
    references =
      for module <- [Tiebeam.Registry, Tiebeam.Leader, Tiebeam.Placement, Tiebeam.RustService],
          {_module, text} <- documentation(module),
          do: text

    limits =
      Enum.flat_map([File.read!(Path.join(@root, "docs/limits.md")) | references], &limits/1)

    assert Enum.sort(Enum.map(limits, &elem(&1, 0))) == Enum.sort(Enum.map(@sizes, &elem(&1, 0)))
    limits = Map.new(limits)

    for {row, locations} <- @sizes, {file, before} <- locations do
      assert constant(file, before) == limits[row], "#{row}: #{file} has another limit"
    end
  end

  test "the configuration page lists every option and default" do
    {identity, defaults} = Map.pop!(Tiebeam.Options.validate!(name: __MODULE__), :cluster)
    defaults = defaults |> Map.put(:cluster_id, identity) |> Map.delete(:storage_chosen?)
    rows = option_rows()
    assert Enum.sort(Map.keys(rows)) == Enum.sort(Map.keys(defaults))
    assert for({key, [_default, _meaning, "–"]} <- rows, do: key) == [:name]

    # A default of `nil` is resolved later, by the core or per registration.
    for {key, default} <- Map.drop(defaults, [:name, :data_dir, :timing]), default != nil do
      [cell, _meaning, _rust] = rows[key]
      assert Code.string_to_quoted!(hd(spans(cell))) == default, "#{key}: #{cell}"
    end
  end

  test "quoted troubleshooting messages exist in the code" do
    source = source()
    page = File.read!(Path.join(@root, "docs/troubleshooting.md"))

    messages =
      for [table] <- Regex.scan(~r/^\| message \|.*?\n\n/ms, page),
          [_, cell] <- Regex.scan(~r/^\| ([^|]+) \|/m, table),
          message <- spans(cell),
          do: message

    assert length(messages) > 30

    assert Enum.reject(messages, fn text ->
             Enum.all?(String.split(text, "..."), &(source =~ &1))
           end) == []
  end

  test "quoted warnings are log texts, not event names" do
    source = source()

    warnings =
      for path <- @guides,
          [_, text] <- Regex.scan(~r/the\s+warning\s+`([^`]+)`/, File.read!(path)),
          do: text

    assert length(warnings) > 4
    assert Enum.reject(warnings, &(&1 =~ " " and source =~ &1)) == []
  end

  defp source do
    ["lib/**/*.ex", "native/mix/**/*.{ex,exs}", "native/*/src/**/*.rs"]
    |> Enum.flat_map(&Path.wildcard(Path.join(@root, &1)))
    # Joins the lines of a wrapped string literal, in Rust and in Elixir.
    |> Enum.map_join(&String.replace(File.read!(&1), ~r/\\\n *|" <>\n *"/, ""))
  end

  # Returns the cells by Elixir option, of the tables in docs/configuration.md.
  defp option_rows do
    page = File.read!(Path.join(@root, "docs/configuration.md"))

    for [table] <- Regex.scan(~r/^\| option \|.*?\n\n/ms, page),
        [_, key, cells] <- Regex.scan(~r/^\| `(\w+):` \| (.*) \|$/m, table),
        into: %{},
        do: {String.to_atom(key), String.split(cells, " | ")}
  end

  # Returns the code blocks of a language.
  defp blocks(path, language) do
    for [_, block] <- Regex.scan(~r/^```#{language}\n(.*?)^```/ms, File.read!(path)), do: block
  end

  # Returns the input lines of IEx transcripts.
  defp typed(path) do
    for block <- blocks(path, "iex"),
        [_, code] <- Regex.scan(~r/^iex\S*> (.*)$/m, block),
        do: code
  end

  # Returns the inline code spans.
  defp spans(text) do
    text = String.replace(text, ~r/^```.*?^```/ms, "")
    for [_, code] <- Regex.scan(~r/`([^`\n]+)`/, text), do: code
  end

  # Returns every Elixir docstring with its module.
  defp documentation do
    {:ok, modules} = :application.get_key(:tiebeam, :modules)
    Enum.flat_map(modules, &documentation/1)
  end

  defp documentation(module) do
    for {:docs_v1, _, _, _, documentation, _, items} <- [Code.fetch_docs(module)],
        %{"en" => text} <- [documentation | Enum.map(items, &elem(&1, 3))],
        do: {inspect(module), text}
  end

  # Returns a page's heading anchors, as generated by GitHub, ExDoc and rustdoc.
  defp headings(path) do
    for [_, heading] <- Regex.scan(~r/^#+ (.*)$/m, File.read!(path)),
        do:
          heading
          |> String.downcase()
          |> String.replace(~r/[^\w\s-]/u, "")
          |> String.replace(" ", "-")
  end

  # Timings and OS pids vary between runs.
  defp without_numbers(line), do: String.replace(line, ~r/\d+(\.\d+)* ?(ms|s)?/, "N")

  defp links(path) do
    text = path |> File.read!() |> String.replace(~r/^```.*?^```/ms, "")

    definitions =
      for [_, name, link] <- Regex.scan(~r/^\[(\w+)\]: (\S+)/m, text), into: %{}, do: {name, link}

    named = for [_, name] <- Regex.scan(~r/\]\[(\w+)\]/, text), do: Map.fetch!(definitions, name)
    written = for [_, link] <- Regex.scan(~r/\]\(([^)\s]+)\)/, text), do: link
    Map.values(definitions) ++ named ++ written
  end

  # Returns each row with its limit as a number: `| value | 120 KiB | |` is {"value", 122_880}.
  defp limits(text) do
    pattern = ~r/^\| ([^|]+) \| ([\d,]+) ?(bytes|KiB|MiB|) \| [^|]*\|$/m
    units = %{"" => 1, "bytes" => 1, "KiB" => 1024, "MiB" => 1024 * 1024}

    for [_, row, number, unit] <- Regex.scan(pattern, text),
        do: {row, integer(number) * Map.fetch!(units, unit)}
  end

  # Returns the number that follows a text in a source file: `262_144`, `64 * 1024`, or `1 << 20`.
  defp constant(file, before) do
    source = File.read!(Path.join(@root, file))
    [_, number] = Regex.run(~r/#{Regex.escape(before)}(\d[\d_ *<]*)/, source)

    case String.split(number, "<<") do
      [product] -> product |> String.split("*") |> Enum.map(&integer/1) |> Enum.product()
      [factor, bits] -> Bitwise.bsl(integer(factor), integer(bits))
    end
  end

  defp integer(text), do: text |> String.replace(~r/[^\d]/, "") |> String.to_integer()

  # Returns the modules, functions and options that the code uses but that do not exist.
  defp missing(quoted) do
    {_, uses} = Macro.prewalk(quoted, [], &collect/2)
    uses |> Enum.reverse() |> Enum.reject(&exists?/1)
  end

  # value |> Tiebeam.Module.function(argument)
  defp collect(
         {:|>, _,
          [value, {{:., _, [{:__aliases__, _, [:Tiebeam | _]} = module, function]}, _, arguments}]},
         uses
       ) do
    {{:__block__, [], [value, arguments]},
     [{module!(module), function, length(arguments) + 1} | uses]}
  end

  # Tiebeam.Module.function/2
  defp collect(
         {:/, _,
          [{{:., _, [{:__aliases__, _, [:Tiebeam | _]} = module, function]}, _, []}, arity]},
         uses
       )
       when is_integer(arity) do
    {nil, [{module!(module), function, arity} | uses]}
  end

  defp collect(
         {{:., _, [{:__aliases__, _, [:Tiebeam | _]} = module, function]}, _, arguments},
         uses
       ) do
    {{:__block__, [], arguments}, [{module!(module), function, length(arguments)} | uses]}
  end

  # {Tiebeam, option: value}, {Tiebeam.Module, option: value}
  defp collect({{:__aliases__, _, [:Tiebeam | _]} = module, options} = pair, uses)
       when is_list(options) do
    {pair, for({key, _} <- options, do: {:option, module!(module), key}) ++ uses}
  end

  defp collect({:__aliases__, _, [:Tiebeam | _]} = module, uses),
    do: {module, [module!(module) | uses]}

  defp collect(other, uses), do: {other, uses}

  defp module!({:__aliases__, _, names}), do: Module.concat(names)

  # Rings and pools also accept the `Tiebeam.Placement` options, and discovery strategies the
  # `Tiebeam.Discovery` options.
  defp exists?({:option, module, key}) do
    texts = Enum.flat_map([module, Tiebeam.Placement, Tiebeam.Discovery], &documentation/1)
    Enum.any?(texts, fn {_module, text} -> text =~ "`:#{key}`" end)
  end

  defp exists?({module, function, arity}) do
    Code.ensure_loaded?(module) and
      (function_exported?(module, function, arity) or macro_exported?(module, function, arity))
  end

  defp exists?(module), do: Code.ensure_loaded?(module)
end
