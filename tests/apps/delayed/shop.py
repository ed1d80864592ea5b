"""Celery app of a team. `celery -A delayed.shop worker` configures it by SHOP_BROKER, SHOP_BACKEND and SHOP_AFTER."""

from __future__ import annotations

import os

from celery import Celery, signals

import tocsin_tasks


def make_app(broker, backend=None, *, after=0, queue="shop", team=None, **conf):
    """Return the app; with `after=None` it has no hook."""
    app = Celery("shop", set_as_current=False)
    if after is not None:
        tocsin_tasks.delay(
            app, after=after, team=team
        )  # before the configuration, as Django projects have it
    app.conf.update(
        broker_url=broker,
        result_backend=backend,
        task_default_queue=queue,
        accept_content=["json", "pickle"],
        result_accept_content=["json"],
        broker_connection_retry_on_startup=True,
        **conf,
    )

    @app.task(name="same", shared=False)
    def same(value):
        print(f"ran {value}", flush=True)
        return value

    @app.task(name="kind", shared=False)
    def kind(value):
        return type(value).__name__

    @app.task(name="flaky", bind=True, max_retries=2, shared=False)
    def flaky(self, failures):
        if self.request.retries < failures:
            raise self.retry(countdown=0.3, exc=LookupError("not yet"))
        return [self.request.retries, self.request.headers]

    @app.task(
        name="automatic", bind=True, autoretry_for=(LookupError,), default_retry_delay=0.3, shared=False
    )
    def automatic(self):
        return [0][self.request.retries - 1 if self.request.retries else 5]

    return app


if "SHOP_BROKER" in os.environ:
    after = os.environ.get("SHOP_AFTER")
    app = make_app(
        os.environ["SHOP_BROKER"],
        os.environ.get("SHOP_BACKEND"),
        after=float(after) if after else None,
        queue=os.environ.get("SHOP_QUEUE", "shop"),
        broker_transport_options={"visibility_timeout": int(os.environ.get("SHOP_VISIBILITY", "3600"))},
    )
    signals.task_revoked.connect(lambda request, **_: print(f"revoked {request.id}", flush=True), weak=False)
