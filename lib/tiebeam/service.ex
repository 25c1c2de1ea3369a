defmodule Tiebeam.Service do
  @moduledoc """
  An entry in service discovery, as `Tiebeam.Services` returns it on this node.

  It describes any tagged process, and is unrelated to `Tiebeam.RustService`.
  """

  alias Tiebeam.{Registry, Table}

  @enforce_keys [:name, :pid, :node, :tags, :meta, :status]
  defstruct @enforce_keys

  @typedoc """
  - `:name` - the service name, which many processes can share.
  - `:pid` - the process.
  - `:node` - the process's node.
  - `:tags` - the registered tags.
  - `:meta` - the registered metadata, or `nil`.
  - `:status` - the node's status: `:suspect` if it recently missed a probe, but may recover.
  """
  @type t :: %__MODULE__{
          name: Registry.name(),
          pid: pid,
          node: node,
          tags: [Registry.name()],
          meta: term,
          status: :alive | :suspect
        }

  @doc false
  # Converts a group row to a service. Returns `nil` if its node is gone or its local process has
  # exited. Metadata that does not come from `Tiebeam.Services` is ignored.
  @spec from_row(cluster :: atom, {Registry.name(), pid, Registry.metadata(), owner :: node}) ::
          t | nil
  def from_row(cluster, {_name, pid, _metadata, owner} = row),
    do: if(Registry.Reads.Listing.exists?(pid), do: new(row, status(cluster, pid, owner)))

  @doc false
  # Like `from_row/2` for each row, but checks no process, and reads each node's status once.
  @spec from_rows(cluster :: atom, [{Registry.name(), pid, Registry.metadata(), owner :: node}]) ::
          [t | nil]
  def from_rows(cluster, rows), do: from_rows(cluster, rows, %{})

  defp from_rows(_cluster, [], _statuses), do: []

  defp from_rows(cluster, [{_name, pid, _metadata, owner} = row | rest] = rows, statuses) do
    key = {node(pid), owner}

    case statuses do
      %{^key => status} -> [new(row, status) | from_rows(cluster, rest, statuses)]
      %{} -> from_rows(cluster, rows, Map.put(statuses, key, status(cluster, pid, owner)))
    end
  end

  defp new({name, pid, metadata, _owner}, status) when status in [:alive, :suspect] do
    {tags, meta} = read(metadata)
    %__MODULE__{name: name, pid: pid, node: node(pid), tags: tags, meta: meta, status: status}
  end

  defp new(_row, _gone), do: nil

  # A non-member node inherits the status of the member that monitors its process.
  defp status(cluster, pid, owner) do
    member = Table.Members.get(cluster, node(pid)) || Table.Members.get(cluster, owner)
    member && member.status
  end

  # The metadata may be a struct, which `metadata[:tags]` could not read.
  defp read(%{} = metadata) do
    tags =
      with tags when is_list(tags) <- Map.get(metadata, :tags),
           do: proper_list(tags),
           else: (_ -> [])

    {tags, Map.get(metadata, :meta)}
  end

  defp read(_metadata), do: {[], nil}

  defp proper_list([tag | tags]), do: [tag | proper_list(tags)]
  defp proper_list(_end), do: []
end
