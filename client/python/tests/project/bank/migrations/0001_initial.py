from django.db import migrations, models


class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel(
            "Account",
            [
                ("id", models.AutoField(primary_key=True)),
                ("name", models.CharField(max_length=20, default="")),
                ("balance", models.IntegerField()),
                ("modified", models.DateTimeField(auto_now=True, null=True)),
                ("partners", models.ManyToManyField("self", blank=True)),
            ],
            options={"db_table": "accounts"},
        )
    ]
