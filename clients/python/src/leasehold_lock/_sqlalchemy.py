"""Keeps a session of SQLAlchemy from using the entities that it loaded before a fence."""

import sys
from collections import defaultdict
from typing import Any

from ._errors import InvalidRequest
from ._imported import is_instance
from ._sqlalchemy_rows import (
    Differences,
    find_differences,
    find_other_members,
    has_row_changed,
    is_query_expression,
    is_stored,
    members_of,
)

_SEVERAL_BINDS = (
    "fence(session) protects only the session's default bind, but it has others: pass the "
    'connection that you write to, as in session.connection(bind_arguments={"mapper": Account}), '
    "and load the entities after the fence"
)
_CHANGED_ON_OLD_DATA = (
    "an entity of the class {} was changed before the fence, and another transaction has changed "
    "its row since it was loaded: roll back, and retry with the change after the fence"
)
_OTHER_MEMBERS = (
    "{} was loaded before the fence, and the database has other members for it, so it is either "
    "filtered or outdated: roll back, and load it after the fence"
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
        differences = find_differences(session, entities)
        for state, entity in entities.items():
            is_changed = entity in deleted or session.is_modified(entity, include_collections=False)
            if is_changed and has_row_changed(session, differences[state]):
                raise InvalidRequest(_CHANGED_ON_OLD_DATA.format(state.class_.__name__))

        relationships = _outdated_relationships(session, loaded, differences)
        reloads = {
            state: _expire_outdated(session, state, loaded[state], differences[state])
            for state in entities
        }
        for state, attributes in reloads.items():
            _reload(session, state, attributes)
        for state, relationship in relationships:
            _reload_relationship(session, state, relationship, differences[state] or {})


def _unchanged_attributes(state: Any) -> list[Any]:
    """Return the columns and relationships that are loaded, and have not been assigned since."""
    unchanged = state.unmodified - state.unloaded
    properties = [*state.mapper.column_attrs, *state.mapper.relationships]
    return [each for each in properties if each.key in unchanged]


def _outdated_relationships(
    session: Any, loaded: dict[Any, list[Any]], differences: dict[Any, Differences | None]
) -> list[tuple[Any, Any]]:
    """Return each entity and relationship whose members, or their order, may have changed."""
    owners = defaultdict(list)
    for state, attributes in loaded.items():
        for relationship in state.mapper.relationships:
            if relationship in attributes and differences[state] is not None:
                owners[state.mapper, relationship].append(state)

    outdated = []
    for (_, relationship), states in owners.items():
        with_other_members = find_other_members(session, states, relationship)
        for state in states:
            members = members_of(state, relationship) if relationship.order_by else []
            if state in with_other_members or any(differences.get(each) for each in members):
                outdated.append((state, relationship))
    return outdated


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

    # A lazy load would ignore the query's options. Only a refresh knows its `with_expression`.
    derived = [
        each.key
        for each in attributes
        if is_query_expression(each) or (each in differences and not is_stored(each))
    ]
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

    try:
        session.refresh(state.object, attributes)
    except Exception as error:
        # The row is gone. The entity stays expired, so that only its use fails.
        if not is_instance(error, "sqlalchemy.exc.InvalidRequestError"):
            raise


def _reload_relationship(
    session: Any, state: Any, relationship: Any, differences: Differences
) -> None:
    """Load a relationship again, unless that adds a member which a query may have filtered out.

    SQLAlchemy does not tell whether one has, and a refresh loses `contains_eager` and `and_`.
    """
    key = relationship.key
    if key not in state.dict:
        return

    old_value, old_members = state.dict[key], members_of(state, relationship)
    _reload(session, state, [key])
    if key not in state.dict:
        return

    new_members = members_of(state, relationship)
    has_new_member = not set(new_members) <= set(old_members)

    # The entity's own foreign key tells a new parent from one that was filtered out.
    if relationship.direction.name == "MANYTOONE":
        has_new_key = any(each.columns[0] in relationship.local_columns for each in differences)
        if has_new_member and not old_members and not has_new_key:
            _restore(state, relationship, old_value)
    elif has_new_member:
        _restore(state, relationship, old_value)
        raise InvalidRequest(_OTHER_MEMBERS.format(relationship))
    elif new_members == old_members:
        _restore(state, relationship, old_value)  # the program may still add to it


def _restore(state: Any, relationship: Any, value: Any) -> None:
    if relationship.uselist:
        sys.modules["sqlalchemy.orm.collections"].collection_adapter(value).invalidated = False
    state.dict[relationship.key] = value
