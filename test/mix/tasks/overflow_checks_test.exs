# No crate of a service wraps integers in a release, unless the user exempts it.
defmodule Mix.Tasks.OverflowChecksTest do
  use ExUnit.Case

  import Support.ServiceProject

  alias Support.Scratch

  @moduletag :extended
  @moduletag timeout: 300_000

  @manifest "native/lab/Cargo.toml"
  @minus "pub fn minus(a: u8, b: u8) -> u8 { a - b }"

  # The service depends on `rules`, outside its workspace, and that on `money`.
  setup do
    dir = Scratch.dir()
    project = Path.join(dir, "shop")
    package(Path.join(dir, "one"))
    create(project, "../one")
    File.rm!(Path.join(project, "lib/lab.ex"))
    set_arguments(project, [])

    for {crate, dependency} <- [rules: ~s(money = { path = "../money" }), money: ""] do
      write(dir, "#{crate}/Cargo.toml", """
      [package]
      name = "#{crate}"
      version = "1.0.0"
      edition = "2024"
      [dependencies]
      #{dependency}
      """)
    end

    write(dir, "money/src/lib.rs", @minus)
    write(dir, "rules/src/lib.rs", "pub use money; #{@minus}")

    rules = ~s(rules = { path = "../../../rules" })
    replace(project, @manifest, "[workspace]", "#{rules}\n[workspace]")

    write(project, "native/lab/src/main.rs", """
    #{@minus}

    fn main() {
        std::panic::set_hook(Box::new(|_| {}));
        let all = [("lab", minus as fn(_, _) -> _), ("rules", rules::minus), ("money", rules::money::minus)];
        for (name, minus) in all {
            if std::panic::catch_unwind(|| minus(std::hint::black_box(5), 6)).is_ok() {
                println!("{name}");
            }
        }
    }
    """)

    %{project: project}
  end

  test "only an override for one package or :cargo_args lets a crate wrap", %{project: project} do
    assert wrapping(project) == []

    exempt(project, "*")
    assert wrapping(project) == []

    exempt(project, "rules@1.0.0")
    assert wrapping(project) == ["rules"]

    set_arguments(project, ["--config", ~S(profile.release.package."*".overflow-checks=false)])
    assert wrapping(project) == ["rules", "money"]
  end

  defp set_arguments(project, arguments) do
    options = inspect(profile: "release", cargo_args: arguments)
    replace(project, "mix.exs", ~r/\[lab: .*/, "[lab: #{options}],")
  end

  defp exempt(project, packages) do
    table = ~s([profile.release.package."#{packages}"]\noverflow-checks = false\n)
    replace(project, @manifest, ~r/\z/, table)
  end

  defp wrapping(project) do
    run!(project, "mix compile")
    String.split(run!(project, "#{project}/_build/dev/lib/shop/tiebeam_services/lab/lab"))
  end
end
