"""Random apps and delayed calls, sent with and without the hook: `generated_calls.py BROKER OTHER_BROKER SEED`.

It prints the queues that the tasks can reach, and the tasks that a worker of stock Celery would discard as revoked.
Needs only Celery and `tocsin_track`, in their oldest versions.
"""

import json
import random
import sys

from celery import Celery
from kombu import Exchange, Queue, binding

import tocsin_track

DAY, CALLS = 86_400, 12
PRIORITY_STEPS = ([0, 3, 6, 9], [0, 3, 6, 9], list(range(10)), [0, 5], [1, 2, 3])


class TenantApp(Celery):
    """App with the signature of tenant-schemas-celery, which also reads an option of the call."""

    def send_task(self, name, args=None, kwargs=None, **options):
        options["headers"] = {
            **(options.get("headers") or {}),
            "tenant": "acme",
            "waits": options.get("countdown"),
        }
        return super().send_task(name, args=args, kwargs=kwargs, **options)


def make_app(chance, broker, prefix, steps):
    events = Exchange(f"{prefix}.events", "topic")
    queues = [
        Queue(f"{prefix}.default", Exchange(f"{prefix}.direct"), routing_key="default", max_priority=9),
        Queue(f"{prefix}.mail", events, routing_key="mail.#"),
        Queue(f"{prefix}.audit", [binding(events, routing_key="*.eu"), binding(events, routing_key="audit")]),
    ]
    route = chance.choice([{}, {"queue": queues[1].name, "routing_key": "mail.eu"}, {"priority": 4}])
    route = {**route, "headers": {"region": "eu"}}
    app = chance.choice([Celery, Celery, TenantApp])(broker=broker, set_as_current=False)
    app.conf.update(
        task_queues=queues,
        task_default_queue=queues[0].name,
        control_exchange=prefix,
        task_routes=chance.choice(
            [{"routed": route}, [lambda name, *_, **__: dict(route) if name == "routed" else None]]
        ),
        task_serializer=chance.choice(["json", "pickle"]),
        task_compression=chance.choice([None, "zlib"]),
        broker_transport_options={"priority_steps": steps, "sep": chance.choice([":", "\x06\x16"])},
    )
    return app


def random_options(chance, prefix):
    destinations = [
        {"queue": f"{prefix}.default"},
        {"queue": f"{prefix}.mail", "routing_key": "mail.us"},
        {"exchange": f"{prefix}.events", "routing_key": chance.choice(["mail.eu", "audit"])},
        {"exchange": f"{prefix}.direct", "routing_key": "default"},
    ]
    choices = [chance.choice(destinations), {"priority": chance.randrange(10)}, {"headers": {"trace": "é"}}]
    choices += [{"serializer": "json"}, {"time_limit": 9}, {"expires": 2 * DAY}]
    return {name: value for choice in choices if chance.random() < 0.4 for name, value in choice.items()}


def send(app, chance, other_broker, prefix, ids):
    with app.connection_for_write(other_broker) as other, app.producer_or_acquire() as producer:
        for connection in (other, producer.connection):
            for queue in app.conf.task_queues:
                queue(connection.default_channel).declare()
        for number in range(CALLS):
            way = chance.choice(
                [{"producer": producer}] * 3 + [{"connection": producer.connection}, {"connection": other}]
            )
            options = {
                **random_options(chance, prefix),
                **way,
                "stamped_headers": ["order"],
                "order": f"{ids}-{number}",
            }
            name, task_id = chance.choice(["plain", "routed"]), f"{ids}-{number}"
            app.send_task(name, [number], countdown=DAY, task_id=task_id, reply_to="caller", **options)


def revoke(app, chance, ids):
    by_id, by_stamp = (f"{ids}-{number}" for number in chance.sample(range(CALLS), 2))
    app.control.revoke(by_id)
    app.control.revoke_by_stamped_headers({"order": by_stamp})
    return [by_id, by_stamp]


def main(broker, other_broker, seed):
    """Two teams have equal task IDs and stamps."""
    apps = []
    for side in ("stock", "hooked"):
        chance = random.Random(seed)
        for number, steps in enumerate(PRIORITY_STEPS):
            ids, teams = f"generated-{seed}-{number}", {}
            for team in ("red", "blue"):
                app = teams[team] = make_app(chance, broker, f"{ids}-{team}-{side}", steps)
                if side == "hooked":
                    tocsin_track.delay(app, team=team if number % 2 else None)
                send(app, chance, other_broker, app.conf.control_exchange, ids)
            for app in teams.values():
                queues = [queue.name for queue in app.conf.task_queues]
                options = app.conf.broker_transport_options
                apps.append(
                    {"side": side, "queues": queues, "options": options, "revoked": revoke(app, chance, ids)}
                )
                app.close()
    print(json.dumps(apps))


if __name__ == "__main__":
    main(*sys.argv[1:])
