# Loading the NIF, each time in a new VM with a copy of the application.
defmodule Tiebeam.NativeLoadingTest do
  use ExUnit.Case, async: true

  import Support.ServiceProject, only: [write: 3]

  alias Support.{Scratch, UserShell}
  alias Tiebeam.Native.{Digest, Sources}

  @moduletag :extended

  @library "priv/native/tiebeam_nif.so"
  @rebuild "run `mix deps.compile tiebeam --force`"
  @stamp Sources.stamp(Digest.value())
  # A library of these sources, with the header for macOS on ARM64.
  @foreign <<0xCF, 0xFA, 0xED, 0xFE, 0x0C, 0, 0, 1, 0::1024*8>> <> @stamp

  # The error goes to a file, whose encoding does not depend on the locale.
  @start """
  try do
    {:ok, _pid} = Tiebeam.start_link(name: Cluster)
    IO.write("started")
  rescue
    error in RuntimeError -> File.write!("error", error.message)
  end
  """

  setup do
    dir = Scratch.dir()
    application = Path.join(dir, "josé/tiebeam")
    File.mkdir_p!(Path.join(application, "priv/native"))
    File.cp_r!(Application.app_dir(:tiebeam, "ebin"), Path.join(application, "ebin"))
    File.cp!(Application.app_dir(:tiebeam, @library), Path.join(application, @library))
    %{dir: dir, library: Path.join(application, @library)}
  end

  # `+fnl` is the default without a UTF-8 locale.
  for encoding <- ["+fnl", "+fnu"] do
    test "the NIF loads from a non-ASCII path (#{encoding})", %{dir: dir} do
      assert {output, 0} = run(dir, @start, unquote(encoding))
      assert output =~ "started"
    end

    test "a foreign NIF names its file and the remedy (#{encoding})", context do
      File.write!(context.library, @foreign)
      message = error(context.dir, unquote(encoding))
      assert message =~ "failed to load Tiebeam's NIF: "
      assert message =~ "josé/tiebeam/#{@library}"
      assert message =~ @rebuild
      assert message =~ "another platform"
      refute message =~ "compiled without"
    end

    test "a missing NIF names its file (#{encoding})", context do
      File.rm!(context.library)

      assert error(context.dir, unquote(encoding)) =~
               "josé/tiebeam/#{@library}: no such file or directory"
    end
  end

  test "a NIF of other sources is refused, with or without a stamp", context do
    for stamp <- [Sources.stamp("0badcafe"), String.duplicate("\0", byte_size(@stamp))] do
      File.write!(context.library, restamp(stamp))
      message = error(context.dir, "+fnu")
      assert message =~ "josé/tiebeam/#{@library} was built from other sources"
      assert message =~ @rebuild
      assert message =~ "TIEBEAM_NIF_DIGEST=#{Digest.value()}"
    end
  end

  test "the NIF refuses Elixir code that expects another one", %{dir: dir} do
    # Code that checks nothing passes 0. The module replaces one that has loaded the NIF.
    script = """
    Code.ensure_loaded!(Tiebeam.Native)
    Code.put_compiler_option(:ignore_module_conflict, true)
    path = Application.app_dir(:tiebeam, "priv/native/tiebeam_nif")
    {:ok, {_, [exports: exports]}} = :beam_lib.chunks(:code.which(Tiebeam.Native), [:exports])

    defmodule Tiebeam.Native do
      def load_with(path, info), do: {:loaded, :erlang.load_nif(to_charlist(path), info)}

      for {name, arity} <- exports, name not in [:module_info, :__info__] do
        def unquote(name)(unquote_splicing(List.duplicate(Macro.var(:_, nil), arity))), do: nil
      end
    end

    for info <- [0, #{inspect(Sources.stamp("0badcafe"))}],
        do: {:loaded, {:error, {:upgrade, _text}}} = Tiebeam.Native.load_with(path, info)

    {:loaded, :ok} = Tiebeam.Native.load_with(path, #{inspect(@stamp)})
    """

    assert {_output, 0} =
             run(
               dir,
               script,
               "+fnu"
             )
  end

  test "a release refuses a foreign NIF, and one of other sources", %{dir: dir} do
    # The boot script of a release loads every module, and then runs their `@on_load`.
    write(dir, "boot.exs", """
    modules = [Tiebeam.Native, Tiebeam.Native.Digest, Tiebeam.Native.Loader, Tiebeam.Native.Sources]
    spec = [description: [], vsn: ~c"1", modules: modules, registered: [], applications: []]
    app = :io_lib.format("~p.~n", [{:application, :tiebeam, spec}])
    File.write!("lib/tiebeam/ebin/tiebeam.app", app)

    apps = [:kernel, :stdlib, :compiler, :elixir, :tiebeam]
    for app <- apps, do: Application.load(app)
    apps = for app <- apps, do: {app, Application.spec(app, :vsn)}
    release = {:release, {~c"shop", ~c"1"}, {:erts, :erlang.system_info(:version)}, apps}
    File.write!("shop.rel", :io_lib.format("~p.~n", [release]))
    {:ok, _module, _warnings} = :systools.make_script(~c"shop", [:local, :silent])
    """)

    File.rename!(Path.join(dir, "josé"), Path.join(dir, "lib"))
    UserShell.run!("elixir -pa lib/tiebeam/ebin boot.exs", dir)

    boot = fn -> UserShell.run("erl -noshell -mode embedded -boot shop -s init stop", dir) end
    assert {_output, 0} = boot.()

    for library <- [@foreign, restamp(Sources.stamp("0badcafe"))] do
      write(dir, "lib/tiebeam/#{@library}", library)
      assert {output, 1} = boot.()
      assert output =~ @rebuild
    end
  end

  test "a reload keeps the running NIF, and refuses another file", %{dir: dir} = context do
    write(dir, "next/tiebeam/#{@library}", File.read!(context.library))
    File.mkdir_p!(Path.join(dir, "next/tiebeam/ebin"))

    script = """
    {:ok, _pid} = Tiebeam.start_link(name: Cluster)
    {module, beam, file} = :code.get_object_code(Tiebeam.Native)
    true = :code.add_patha(~c"next/tiebeam/ebin")
    {:error, :on_load_failure} = :code.load_binary(module, file, beam)
    :ok = Tiebeam.Registry.register(Cluster, :cart, self())
    Logger.flush()
    """

    assert {output, 0} = run(dir, script, "+fnu")
    assert output =~ "restart the VM"
  end

  defp restamp(stamp),
    do: :tiebeam |> Application.app_dir(@library) |> File.read!() |> String.replace(@stamp, stamp)

  defp error(dir, encoding) do
    assert {_output, 0} = run(dir, @start, encoding)
    File.read!(Path.join(dir, "error"))
  end

  defp run(dir, script, encoding) do
    write(dir, "script.exs", "{:ok, _} = Application.ensure_all_started(:tiebeam)\n" <> script)
    write(dir, "run.sh", "ERL_LIBS=$PWD/josé exec elixir --erl #{encoding} script.exs")
    UserShell.run("sh run.sh", dir)
  end
end
