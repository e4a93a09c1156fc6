"""Keeps a session of SQLAlchemy from using the entities that it loaded before a fence."""

from __future__ import annotations

import sys
from typing import Any

from ._errors import InvalidRequest
from ._imported import is_instance

Differences = dict[Any, tuple[Any, Any]]
"""The session's value and the database's, for each attribute in which they differ."""

_SEVERAL_BINDS = (
    "fence(session) protects only the session's default bind, but it has others: pass the "
    'connection that you write to, as in session.connection(bind_arguments={"mapper": Account}), '
    "and load the entities after the fence"
)
_CHANGED_ON_OLD_DATA = (
    "an entity of the class {} was changed before the fence, and another transaction has changed "
    "its row since it was loaded: roll back, and retry with the change after the fence"
)


def session_of(target: Any) -> Any:
    """Return the session that a fence was given, or `None` for any other object."""
    if is_instance(target, "sqlalchemy.orm.scoped_session"):
        return target()
    return target if is_instance(target, "sqlalchemy.orm.Session") else None


def connection_of(session: Any) -> Any:
    """Return the session's only connection."""
    # Before SQLAlchemy 2.1, the attribute was private.
    binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})
    if any(engine is not session.bind for engine in binds.values()):
        raise InvalidRequest(_SEVERAL_BINDS)

    return session.connection()


def discard_old_data(session: Any) -> None:
    """Discard the session's outdated values, but keep its changes. Reject those to outdated rows.

    A current value stays, since the program may refer to it, as with a `MutableDict`.
    """
    # The session refers to its entities weakly, and expiring a relationship would free some.
    states = session.identity_map.all_states()
    entities = {state: entity for state in states if (entity := state.object) is not None}
    loaded = {state: _unchanged_attributes(state) for state in entities}
    deleted = session.deleted

    # A flush would write the changes before they are checked.
    with session.no_autoflush:
        differences = {state: _differences(session, state) for state in entities}
        for state, entity in entities.items():
            is_changed = entity in deleted or session.is_modified(entity, include_collections=False)
            if is_changed and _has_row_changed(session, differences[state]):
                raise InvalidRequest(_CHANGED_ON_OLD_DATA.format(state.class_.__name__))

        reloads = {
            state: _expire_outdated(session, state, loaded[state], differences[state])
            for state in entities
        }
        for state, attributes in reloads.items():
            _reload(session, state, attributes)


def _unchanged_attributes(state: Any) -> list[Any]:
    """Return the columns and relationships that are loaded, and have not been assigned since."""
    unchanged = state.unmodified - state.unloaded
    properties = [*state.mapper.column_attrs, *state.mapper.relationships]
    return [each for each in properties if each.key in unchanged]


def _is_stored(attribute: Any) -> bool:
    """Return whether it is a table's column, unlike a relationship or a subquery."""
    columns = getattr(attribute, "columns", [None])
    return is_instance(columns[0], "sqlalchemy.Column")


def _differences(session: Any, state: Any) -> Differences | None:
    """Compare the values that an entity has loaded with its row. Return `None` if that is gone."""
    old_values = {}
    for attribute in filter(_is_stored, state.mapper.column_attrs):
        history = state.attrs[attribute.key].history
        if known := history.deleted or history.unchanged:
            old_values[attribute] = known[0]
    if not old_values:
        return {}

    key = zip(state.mapper.primary_key, state.identity, strict=True)
    query = session.query(*(getattr(state.class_, each.key) for each in old_values))
    row = query.filter(*(column == value for column, value in key)).one_or_none()
    if row is None:
        return None

    return {
        attribute: (old, new)
        for (attribute, old), new in zip(old_values.items(), row, strict=True)
        if attribute.columns[0].type.compare_values(old, new) is not True
    }


def _has_row_changed(session: Any, differences: Differences | None) -> bool:
    if differences is None:
        return True

    # After a flush, the session keeps the assigned value, which the database may have rounded.
    for attribute, (old, new) in differences.items():
        column_type = attribute.columns[0].type
        if old is None or new is None:
            return True
        if not column_type.compare_values(_as_stored(session, column_type, old), new):
            return True
    return False


def _as_stored(session: Any, column_type: Any, value: Any) -> Any:
    """Return what the database makes of a value in a column of this type."""
    sqlalchemy = sys.modules["sqlalchemy"]
    connection = session.connection()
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


def _expire_outdated(
    session: Any, state: Any, attributes: list[Any], differences: Differences | None
) -> list[str]:
    """Expire the outdated columns of an entity. Return the attributes to reload at once."""
    if differences is None:
        _expire_deleted(session, state, [each.key for each in attributes])
        return []

    # While a column is expired, a change to its old value in place raises instead of being lost.
    outdated = [each.key for each in attributes if each in differences]
    if outdated:
        session.expire(state.object, outdated)

    # A lazy load would ignore the query's options, such as `selectinload` and `with_expression`.
    derived = [each.key for each in attributes if not _is_stored(each)]
    return derived + outdated if _needs_loaded_attributes(session) else derived


def _expire_deleted(session: Any, state: Any, attributes: list[str]) -> None:
    # Only after a whole entity has expired does `get` notice that its row is gone. But that
    # cascades, and would discard the changes of the related entities.
    related = [each for _, _, each, _ in state.mapper.cascade_iterator("refresh-expire", state)]
    if not any(each.modified or each.pending for each in (state, *related)):
        session.expire(state.object)
    elif attributes:
        session.expire(state.object, attributes)


def _needs_loaded_attributes(session: Any) -> bool:
    """Return whether the program may read an attribute where SQLAlchemy cannot load it.

    With asyncio, that is everywhere. Without `expire_on_commit`, it is after the session's end.
    """
    return bool(session.connection().dialect.is_async or not session.expire_on_commit)


def _reload(session: Any, state: Any, attributes: list[str]) -> None:
    if not attributes:
        return

    collections = {
        each.key: state.dict[each.key]
        for each in state.mapper.relationships
        if each.uselist and each.key in attributes and each.key in state.dict
    }
    try:
        session.refresh(state.object, attributes)
    except Exception as error:
        # The row is gone. The entity stays expired, so that only its use fails.
        if not is_instance(error, "sqlalchemy.exc.InvalidRequestError"):
            raise
        return

    for key, collection in collections.items():
        _restore_if_current(state, key, collection)


def _restore_if_current(state: Any, key: str, collection: Any) -> None:
    """Put back a collection whose members are the same, since the program may still add to it."""
    adapter_of = sys.modules["sqlalchemy.orm.collections"].collection_adapter
    if key not in state.dict:
        return

    old, new = adapter_of(collection), adapter_of(state.dict[key])
    if list(map(id, old)) == list(map(id, new)):
        old.invalidated = False
        state.dict[key] = collection
