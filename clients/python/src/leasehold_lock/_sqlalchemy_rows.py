"""Compares the entities of a SQLAlchemy session with their rows, and changes neither.

It sends one query for each mapped class and each loaded relationship. Those run on the session's
connection, where a filter from a `do_orm_execute` event cannot hide a row.
"""

import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import batched
from typing import Any

from ._imported import is_instance

Differences = dict[Any, tuple[Any, Any]]
"""The session's value and the database's, for each attribute in which they differ."""

_MAX_PARAMETERS = 30_000
"""Of one query. SQLite and asyncpg allow about 32,000."""


def find_differences(session: Any, states: Iterable[Any]) -> dict[Any, Differences | None]:
    """Compare the values that each entity has loaded with its row. `None` means that is gone."""
    connection = session.connection()
    differences: dict[Any, Differences | None] = {}

    by_mapper: dict[Any, dict[Any, dict[Any, Any]]] = defaultdict(dict)
    for state in states:
        differences[state] = {}
        if values := _loaded_values(state):
            by_mapper[state.mapper][state] = values

    for mapper, loaded in by_mapper.items():
        attributes = [
            each for each in mapper.column_attrs if any(each in v for v in loaded.values())
        ]
        rows = _read_rows(connection, mapper, attributes, list(loaded))

        for state, values in loaded.items():
            row = rows.get(state)
            differences[state] = None if row is None else _compare(connection, values, row)
    return differences


def is_stored(attribute: Any) -> bool:
    """Return whether it is a table's column, unlike a relationship or a subquery."""
    columns = getattr(attribute, "columns", [None])
    return is_instance(columns[0], "sqlalchemy.Column")


def is_query_expression(attribute: Any) -> bool:
    """Return whether each query chooses its expression, so that it cannot be compared."""
    return "query_expression" in dict(attribute.strategy_key)


def _loaded_values(state: Any) -> dict[Any, Any]:
    values = {}
    for attribute in state.mapper.column_attrs:
        history = state.attrs[attribute.key].history
        if (known := history.deleted or history.unchanged) and not is_query_expression(attribute):
            values[attribute] = known[0]
    return values


def _read_rows(
    connection: Any, mapper: Any, attributes: list[Any], states: list[Any]
) -> dict[Any, dict[Any, Any]]:
    """Return the stored values of each entity that still has a row."""
    key = _key_of(mapper, mapper.class_)
    values = [getattr(mapper.class_, each.key) for each in attributes]
    query = sys.modules["sqlalchemy"].select(*key, *values)

    found = _group_by_key(connection.execute, query, key, states)
    missing = [state for state in states if state.identity not in found]

    # The database may return a key in another form than the program gave it, as with a collation
    # that ignores case. One more query tells whether all of those rows are simply gone.
    if len(_group_by_key(connection.execute, query, key, missing)) > 0:
        for state in missing:
            for rows in _group_by_key(connection.execute, query, key, [state]).values():
                found[state.identity] = rows

    return {
        state: dict(zip(attributes, found[state.identity][0], strict=True))
        for state in states
        if state.identity in found
    }


def _key_of(mapper: Any, entity: Any) -> list[Any]:
    """Return the attributes of the primary key, for a mapped class or an alias of it."""
    return [getattr(entity, mapper.get_property_by_column(each).key) for each in mapper.primary_key]


def _group_by_key(
    execute: Callable[[Any], Any], query: Any, key: list[Any], states: Sequence[Any]
) -> dict[Any, list[Any]]:
    """Run a query for these entities. Its columns begin with the key; return the others."""
    found = defaultdict(list)

    for batch in batched(states, _MAX_PARAMETERS // len(key), strict=False):
        identities = [state.identity for state in batch]
        if len(key) == 1:
            condition = key[0].in_([identity[0] for identity in identities])
        else:
            condition = sys.modules["sqlalchemy"].tuple_(*key).in_(identities)

        for row in execute(query.where(condition)):
            found[tuple(row[: len(key)])].append(tuple(row[len(key) :]))
    return dict(found)


def _compare(connection: Any, values: dict[Any, Any], row: dict[Any, Any]) -> Differences:
    # The row was found by its key, so that cannot have changed.
    return {
        attribute: (old, row[attribute])
        for attribute, old in values.items()
        if not attribute.columns[0].primary_key
        and not _is_same(connection, attribute.columns[0].type, old, row[attribute])
    }


def _is_same(connection: Any, column_type: Any, old: Any, new: Any) -> bool:
    """Compare two values, and then their stored forms, since a pickled object may lack `==`."""
    if column_type.compare_values(old, new) is True:
        return True
    if old is None or new is None or not is_instance(column_type, "sqlalchemy.TypeDecorator"):
        return False

    # The forms of a driver, such as its wrapper for bytes, may lack `==` too.
    if is_instance(column_type, "sqlalchemy.PickleType"):
        forms = [column_type.pickler.dumps(each, column_type.protocol) for each in (old, new)]
        return bool(forms[0] == forms[1])

    try:
        forms = [column_type.process_bind_param(each, connection.dialect) for each in (old, new)]
    except NotImplementedError:
        return _is_same(connection, column_type.impl_instance, old, new)
    return _is_same(connection, column_type.impl_instance, *forms)


def has_row_changed(session: Any, differences: Differences | None) -> bool:
    """Return whether the differences show a write, and not only how a value was stored."""
    if differences is None:
        return True

    # After a flush, the session keeps the assigned value, which the database may have rounded.
    connection = session.connection()
    for attribute, (old, new) in differences.items():
        if not is_stored(attribute):
            continue
        if old is None or new is None:
            return True

        column_type = attribute.columns[0].type
        if not _is_same(connection, column_type, _as_stored(connection, column_type, old), new):
            return True
    return False


def _as_stored(connection: Any, column_type: Any, value: Any) -> Any:
    """Return what the database makes of a value in a column of this type."""
    sqlalchemy = sys.modules["sqlalchemy"]
    expression = sqlalchemy.literal(value, column_type)

    # A cast to a `Numeric` without a scale would drop all decimals on MySQL, and hide a change.
    stored_type = getattr(column_type, "impl_instance", column_type)
    has_scale = getattr(stored_type, "scale", None) is not None
    rounded_types = sqlalchemy.Float, sqlalchemy.DateTime, sqlalchemy.Date, sqlalchemy.Time
    is_rounded = has_scale or isinstance(stored_type, rounded_types)

    # SQLite rounds nothing, and its casts turn a date into a number.
    if is_rounded and connection.dialect.name != "sqlite":
        expression = sqlalchemy.cast(expression, column_type)
    return connection.scalar(sqlalchemy.select(expression))


def find_other_members(session: Any, states: list[Any], relationship: Any) -> set[Any]:
    """Return those entities of one class for whose relationship the database has other members."""
    # The alias is needed if a class refers to itself.
    mapper = states[0].mapper
    owner = sys.modules["sqlalchemy.orm"].aliased(mapper, flat=True)
    key = _key_of(mapper, owner)
    member_key = _key_of(relationship.mapper, relationship.entity.entity)
    query = sys.modules["sqlalchemy"].select(*key, *member_key).select_from(owner)
    query = query.join(getattr(owner, relationship.key))

    # It is current if it has either all members, or all that the session's own filters let pass.
    for execute in (session.connection().execute, session.execute):
        stored = _group_by_key(execute, query, key, states)
        states = [
            state
            for state in states
            if {each.identity for each in members_of(state, relationship)}
            != set(stored.get(state.identity, ()))
        ]
    return set(states)


def members_of(state: Any, relationship: Any) -> list[Any]:
    """Return the states of the entities that a loaded relationship refers to."""
    value = state.dict[relationship.key]
    if relationship.uselist:
        members = sys.modules["sqlalchemy.orm.collections"].collection_adapter(value)
    else:
        members = [] if value is None else [value]
    return [sys.modules["sqlalchemy"].inspect(each) for each in members]
