"""Keeps a session of SQLAlchemy from using the entities that it loaded before a fence."""

from __future__ import annotations

from typing import Any

from ._errors import InvalidRequest
from ._imported import is_instance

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
    """Expire what the session has loaded, but keep its changes. Reject those to outdated rows."""
    # The session refers to its entities weakly, and expiring a relationship would free some.
    states = session.identity_map.all_states()
    entities = {state: entity for state in states if (entity := state.object) is not None}
    loaded = {state: _unchanged_attributes(state) for state in entities}
    deleted = session.deleted

    # A flush would write the changes before they are checked.
    with session.no_autoflush:
        for state, entity in entities.items():
            is_changed = entity in deleted or session.is_modified(entity, include_collections=False)
            if is_changed and _has_row_changed(session, state):
                raise InvalidRequest(_CHANGED_ON_OLD_DATA.format(state.class_.__name__))

        for state, attributes in loaded.items():
            _expire(session, state, attributes)

        if _needs_loaded_attributes(session):
            for state, attributes in loaded.items():
                _reload(session, state, attributes)


def _unchanged_attributes(state: Any) -> list[str]:
    """Return the columns and relationships that are loaded, and have not been assigned since."""
    unchanged = state.unmodified - state.unloaded
    properties = [*state.mapper.column_attrs, *state.mapper.relationships]
    return [each.key for each in properties if each.key in unchanged]


def _has_row_changed(session: Any, state: Any) -> bool:
    """Compare the values that an entity has loaded with those in the database."""
    old_values = {}
    for attribute in state.mapper.column_attrs:
        history = state.attrs[attribute.key].history
        known = history.deleted or history.unchanged
        # Another expression, such as a subquery, may change although the row does not.
        if known and is_instance(attribute.columns[0], "sqlalchemy.Column"):
            old_values[attribute] = known[0]
    if not old_values:
        return False

    key = zip(state.mapper.primary_key, state.identity, strict=True)
    query = session.query(*(getattr(state.class_, each.key) for each in old_values))
    row = query.filter(*(column == value for column, value in key)).one_or_none()
    if row is None:
        return True

    return not all(
        attribute.columns[0].type.compare_values(old, new)
        for (attribute, old), new in zip(old_values.items(), row, strict=True)
    )


def _expire(session: Any, state: Any, attributes: list[str]) -> None:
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

    try:
        session.refresh(state.object, attributes)
    except Exception as error:
        # The row is gone. The entity stays expired, so that only its use fails.
        if not is_instance(error, "sqlalchemy.exc.InvalidRequestError"):
            raise
