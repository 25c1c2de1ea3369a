defmodule Mix.Tiebeam.WorkspaceTest do
  use ExUnit.Case, async: true

  alias Mix.Tiebeam.Workspace

  test "add_member/2 edits only the workspace's list, once" do
    for {before, edited} <- [
          {~s(members = ["native/*"]), ~s(members = ["native/*"])},
          {~s(members = ['./native/b/']), ~s(members = ['./native/b/'])},
          {~s(members = ["*"]), ~s(members = ["native/b", "*"])},
          {~s(members = []), ~s(members = ["native/b"])},
          {~s(members = [\n  # "native/b"\n]), ~s(members = [\n  "native/b",\n  # "native/b"\n])},
          {~s(default-members = ["a"]), ~s(members = ["native/b"]\ndefault-members = ["a"])}
        ] do
      manifest = &"[package]\n[workspace]\n#{&1}\n[workspace.metadata]\nmembers = []\n"
      assert Workspace.add_member(manifest.(before), "native/b") == {:ok, manifest.(edited)}
      assert Workspace.add_member(manifest.(edited), "native/b") == {:ok, manifest.(edited)}
    end
  end

  test "root/1 skips a workspace that excludes the crate" do
    root = Support.Scratch.dir()
    File.write!(Path.join(root, "Cargo.toml"), ~s([workspace]\nexclude = ["apps"]))
    assert Workspace.root(Path.join(root, "native/b")) == root
    assert Workspace.root(Path.join(root, "apps/a/native/b")) == nil
  end
end
