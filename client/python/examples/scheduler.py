"""Every replica runs this APScheduler, and one of them builds each report."""

from datetime import UTC, datetime

import fencelock
from apscheduler.schedulers.background import BackgroundScheduler


def start_scheduler(build_report):  # build_report(lock)
    def hourly():
        tick = datetime.now(UTC).replace(minute=0, second=0, microsecond=0)
        fencelock.once("reports/hourly", tick, build_report)

    scheduler = BackgroundScheduler(timezone="UTC")
    scheduler.add_job(hourly, "cron", minute=0, misfire_grace_time=600)
    scheduler.start()
    return scheduler
