# Runs a copy of `bin/release publish` with mocks of mix and cargo. Their registry is a file with a
# line per package, and refuses duplicates.
defmodule PublishTest do
  use ExUnit.Case, async: true

  alias Support.{Scratch, UserShell}

  @packages ~w(hex tiebeam_wire tiebeam_core tiebeam_store tiebeam_macros tiebeam_node tiebeam)

  @mock ~S"""
  has() { grep -qx "$1" "$REGISTRY"; }
  upload() {
      if has "$1" || [ "$1" = "$REFUSE" ]; then exit 1; fi
      echo "$1" >>"$REGISTRY"
  }
  case "$*" in
      "help hex.build") ;;
      "docs --warnings-as-errors") [ "$REFUSE" != ex_doc ] ;;
      "hex.info tiebeam $VERSION") if has hex; then echo "Config: {:tiebeam}"; fi ;;
      "hex.publish package") upload hex ;;
      "hex.publish docs") has hex && [ "$REFUSE" != docs ] && touch "$REGISTRY.docs" ;;
      "info --registry crates-io "*"@$VERSION") has "${4%@*}" ;;
      "publish --locked -p "*) shift 2; for word; do [ "$word" = -p ] || upload "$word"; done ;;
      *) exit 2 ;;
  esac
  """

  setup do
    dir = Scratch.dir()

    for part <- ~w(bin dist/package native/tiebeam_nif), do: File.mkdir_p!(Path.join(dir, part))

    for file <- ~w(bin/release mix.exs Cargo.toml native/tiebeam_nif/Cargo.toml),
        do: File.cp!(file, Path.join(dir, file))

    for name <- ~w(mix cargo), do: UserShell.program(Path.join(dir, "mocks"), name, @mock)
    File.touch!(Path.join(dir, "registry"))
    %{dir: dir}
  end

  for {refused, uploaded} <- [hex: 0, docs: 1, tiebeam_store: 3, tiebeam: 6] do
    test "resumes after the upload of #{refused} failed", %{dir: dir} do
      assert {output, 1} = publish(dir, unquote(refused))
      assert output =~ "run bin/release publish again"
      assert published(dir) == Enum.take(@packages, unquote(uploaded))

      assert {_output, 0} = publish(dir)
      assert published(dir) == @packages
      assert File.exists?(Path.join(dir, "registry.docs"))
    end
  end

  test "succeeds if everything is already published", %{dir: dir} do
    for _ <- 1..2, do: assert({_output, 0} = publish(dir))
    assert published(dir) == @packages
  end

  test "uploads nothing if the docs fail to build", %{dir: dir} do
    assert {_output, 1} = publish(dir, :ex_doc)
    assert published(dir) == []
  end

  test "refuses to publish without being told the repository", %{dir: dir} do
    options = [programs: Path.join(dir, "mocks")]
    assert {output, 1} = UserShell.run("sh bin/release publish", dir, options)
    assert output =~ "TIEBEAM_REPOSITORY is not set"
  end

  defp publish(dir, refused \\ :nothing) do
    env = [
      {"REGISTRY", Path.join(dir, "registry")},
      {"TIEBEAM_REPOSITORY", "https://example.com/tiebeam"},
      {"REFUSE", to_string(refused)},
      {"VERSION", Mix.Project.config()[:version]}
    ]

    UserShell.run("sh bin/release publish", dir, programs: Path.join(dir, "mocks"), env: env)
  end

  defp published(dir), do: dir |> Path.join("registry") |> File.read!() |> String.split()
end
