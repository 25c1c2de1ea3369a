defmodule Mix.Tiebeam.OwnCratesTest do
  use ExUnit.Case, async: true

  alias Mix.Tiebeam.{Cargo, OwnCrates}
  alias Tiebeam.Discovery.JSON

  @moduletag :extended

  test "own crates are the dependencies that are neither Tiebeam's nor from crates.io" do
    root = Support.Scratch.dir()

    for {path, file, rest} <- [
          {"service", "main.rs",
           """
           [workspace]
           [dependencies]
           serde = "1"
           tiebeam_node = {path = "../tiebeam_node"}
           renamed = {path = "member", package = "member"}
           private = {git = "file:///private"}
           [dev-dependencies]
           fixtures = {path = "../fixtures"}
           """},
          {"service/member", "lib.rs", ~s([dependencies]\noutside = {path = "../../outside"})},
          {"outside", "lib.rs", ~s([workspace]\n[dependencies]\ndeep = {path = "../deep"})},
          {"deep", "lib.rs", "[workspace]"},
          {"fixtures", "lib.rs", "[workspace]"},
          {"tiebeam_node", "lib.rs", "[workspace]"}
        ] do
      package = ~s([package]\nname = "#{Path.basename(path)}"\nedition = "2024"\n)
      File.mkdir_p!(Path.join([root, path, "src"]))
      File.write!(Path.join([root, path, "src", file]), "")
      File.write!(Path.join([root, path, "Cargo.toml"]), package <> rest)
    end

    flags = ~w(--manifest-path service/Cargo.toml --offline)
    command = %{subject: "service", directory: root, env: [], flags: flags}
    {:ok, json} = Cargo.metadata(command)
    {:ok, metadata} = JSON.decode(json)

    assert OwnCrates.names(metadata, "service", command) ==
             ~w(deep member outside private service)
  end
end
